/** Two commands that want one lock, and note when they work. */
import { assert } from "@effect/vitest"
import { Effect } from "effect"
import { existsSync, readFileSync, statSync } from "node:fs"
import * as path from "node:path"
import { effectLock, folder, inTime, type Running, runsUntil } from "../../support/commandLine.ts"

export const worker = (log: string, ...words: ReadonlyArray<string>) => [
  "--",
  process.execPath,
  path.join(import.meta.dirname, "../worker.ts"),
  log,
  ...words
]

export const size = (log: string) => existsSync(log) ? statSync(log).size : 0
export const times = (log: string) => readFileSync(log, "utf8").trimEnd().split("\n").map(Number)

/** One command works and another waits. After `happens` to the first, the two must never work at the same time. */
export const checkSuccession = (
  env: Readonly<Record<string, string>>,
  happens: (first: Running) => Effect.Effect<unknown>,
  words: ReadonlyArray<string> = ["ignore-sigterm"]
) =>
  Effect.scoped(Effect.gen(function*() {
    const { first, one, second, two } = yield* inTime(Effect.gen(function*() {
      const at = yield* folder
      const [one, two] = [`${at}/one`, `${at}/two`]
      const first = yield* effectLock(["run", "--ttl", "3s", "a", ...worker(one, ...words)], { env })
      if (!(yield* runsUntil(first, "the first one works", () => size(one) > 0))) return undefined
      const second = yield* effectLock(["run", "--verbose", "a", ...worker(two, "100")], { env })
      const isReady = yield* runsUntil(first, "the second one waits", () => second.stderr().includes("waiting"))
      return isReady ? { first, one, second, two } : undefined
    }))
    yield* happens(first)
    assert.strictEqual(yield* second.ended, 0, second.stderr())
    const [last = 0, next = 0] = [times(one).at(-1), times(two)[0]]
    assert.isBelow(last, next, `the first one worked ${last - next} ms longer`)
    return first
  }))

export const signal = (name: NodeJS.Signals) => (first: Running) => Effect.sync(() => first.signal(name))
