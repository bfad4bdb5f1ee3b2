/** A user's test, which imports the package, takes a lock on each of `LOCK_URLS`, and closes the locks. */
import type * as FromUrl from "effect-lock/promises/fromUrl"
import { AsyncResource } from "node:async_hooks"
import { createRequire } from "node:module"
import { it } from "vitest"

const deliberateLeaks: Array<AsyncResource> = []

it("the locks are used and closed", async () => {
  deliberateLeaks.push(new AsyncResource("deliberate"))
  // Vitest reports only what is created with the test's file on the stack, so load the package synchronously.
  const { fromUrl }: typeof FromUrl = createRequire(import.meta.url)("effect-lock/promises/fromUrl")
  for (const url of process.env["LOCK_URLS"]!.split(" ")) {
    const locks = fromUrl(url, { defaults: { ttl: "5m", operationTimeout: "1m" } })
    await Promise.all([1, 2].map(() => locks.withLock("k", () => {})))
    await locks.close()
  }
})
