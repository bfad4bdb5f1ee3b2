/** Many calls that are given the same `signal`. */
import { assert } from "@effect/vitest"
import { acquire } from "effect-lock/promises"
import { getEventListeners } from "node:events"
import { failure, never } from "./calls.ts"
import { test } from "./virtualTime.ts"

test("calls share one listener, which cancels those that remain and is then removed", async (locks) => {
  const controller = new AbortController()
  const { signal } = controller
  await locks.withLock("free", { signal }, () => {})
  assert.isEmpty(getEventListeners(signal, "abort"))

  const holder = await acquire(locks, "k")
  const waiters = Array.from({ length: 20 }, () => failure(locks.withLock("k", { signal }, never)))
  const finished = await locks.withLock("free", { signal }, (held) => held.signal)
  assert.lengthOf(getEventListeners(signal, "abort"), 1)

  controller.abort()
  for (const error of await Promise.all(waiters)) assert.strictEqual(error, signal.reason)
  assert.isFalse(finished.aborted)
  assert.isEmpty(getEventListeners(signal, "abort"))
  await holder.release()
})
