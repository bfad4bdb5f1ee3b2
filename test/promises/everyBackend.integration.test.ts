/** `effect-lock/promises` in a script of its own, on the server of every URL. */
import { assert, describe, it } from "@effect/vitest"
import { Effect } from "effect"
import * as path from "node:path"
import { succeed } from "../support/command.ts"
import { chosenStores, presentStores } from "../support/servers/stores.ts"
import { urls } from "../support/servers/urls.ts"

const runs = (url: string, hasParts: boolean) =>
  Effect.promise(async () => {
    const script = ["--conditions=effect-lock-source", path.join(import.meta.dirname, "script.ts"), url]
    const { stdout } = await succeed(process.execPath, script, { cwd: import.meta.dirname })
    const parts = hasParts ? [true, false] : "none"
    assert.deepStrictEqual(
      JSON.parse(stdout),
      { key: false, keys: [false, false], readers: parts, permits: parts, afterwards: true, timers: [] }
    )
  })

describe("a script takes keys, read locks and permits, and ends by itself after close", () => {
  for (const { backend, isInstalled, scheme, url } of urls) {
    const hasParts = ["redis", "sqlite", "postgres", "mysql"].includes(backend)
    it.live.skipIf(!isInstalled)(`on ${scheme}:`, () => Effect.flatMap(url, (url) => runs(url, hasParts)))
  }
  for (const store of chosenStores) {
    const { name, start, url } = store
    it.live.skipIf(!presentStores.includes(store))(
      `on ${name}`,
      () => Effect.flatMap(start, ({ port }) => runs(url(port), true))
    )
  }
})
