import { assert, describe, it } from "@effect/vitest"
import { Effect, Fiber, type FileSystem, Stream } from "effect"
import { disk, freshDirectory, intercepted, open } from "../../support/backends/diskLocks.ts"
import { immediately } from "../../support/immediately.ts"
import { until } from "../../support/until.ts"

/** Counts the watchers that are installed. */
const counting = () => {
  const watchers = { ready: 0, open: 0 }
  const fs = (real: FileSystem.FileSystem): FileSystem.FileSystem => ({
    ...real,
    watch: (path, options) =>
      Stream.unwrap(Effect.acquireRelease(
        Effect.sync(() => {
          watchers.open++
          return real.watch(path, {
            ...options,
            onReady: () => {
              watchers.ready++
              options?.onReady?.()
            }
          })
        }),
        () => Effect.sync(() => watchers.open--)
      ))
  })
  return { watchers, fs }
}

describe("awaitTurn", () => {
  for (const how of ["release", "break now", "deletion of the directory"] as const) {
    it.live(`awaitTurn returns when the file system reports a ${how}`, () =>
      Effect.gen(function*() {
        const fs = yield* disk
        const directory = yield* freshDirectory
        const holder = yield* open(directory)
        const { fs: counted, watchers } = counting()
        let reads = 0
        const looking = intercepted((method) => {
          if (method === "readDirectory") reads++
          return undefined
        })
        const waiter = yield* open(directory, { fs: (real) => looking(counted(real)) })
        const grant = yield* holder.tryAcquire("a", { ttl: 3_600_000 })
        assert(grant._tag === "Acquired")
        assert.strictEqual((yield* waiter.tryAcquire("b"))._tag, "Held")
        const waiting = yield* Effect.forkChild(waiter.awaitTurn("b"), immediately)
        yield* until("a watcher", () => watchers.ready === 1)
        // A change that does not free the lock causes a listing, and the wait continues.
        for (
          const change of [
            holder.renew("a", grant.handle, { ttl: 3_600_000 }),
            holder.breakLock("a", false),
            fs.writeFileString(`${directory}/n-/l-k/unknown`, "")
          ]
        ) {
          const before = reads
          yield* change
          yield* until("another look", () => reads > before)
          assert.strictEqual(waiting.pollUnsafe(), undefined)
        }
        if (how === "release") yield* holder.release("a", grant.handle)
        else if (how === "break now") yield* holder.breakLock("a", true)
        else yield* fs.remove(`${directory}/n-/l-k`, { recursive: true })
        yield* Fiber.join(waiting)
        assert.strictEqual(watchers.open, 0)
        assert.strictEqual((yield* waiter.tryAcquire("b"))._tag, "Acquired")
      }))
  }

  it.live("awaitTurn returns at once if the lock is free or was never used", () =>
    Effect.gen(function*() {
      const { awaitTurn, release, tryAcquire } = yield* open(yield* freshDirectory)
      yield* awaitTurn("b")
      const grant = yield* tryAcquire("a")
      assert(grant._tag === "Acquired")
      yield* release("a", grant.handle)
      yield* awaitTurn("b")
    }))

  it.live("awaitTurn notices a release that happens just before the watch is ready", () =>
    Effect.gen(function*() {
      const directory = yield* freshDirectory
      const holder = yield* open(directory)
      const grant = yield* holder.tryAcquire("a", { ttl: 3_600_000 })
      assert(grant._tag === "Acquired")
      const waiter = yield* open(directory, {
        fs: (real) => ({
          ...real,
          // A watcher that is ready, and never reports anything.
          watch: (_, options) =>
            Stream.unwrap(
              Effect.andThen(
                Effect.orDie(holder.release("a", grant.handle)),
                Effect.sync(() => {
                  options?.onReady?.()
                  return Stream.never
                })
              )
            )
        })
      })
      yield* waiter.awaitTurn("b")
    }))

  it.live("an interrupted awaitTurn leaves no watcher", () =>
    Effect.gen(function*() {
      const directory = yield* freshDirectory
      const holder = yield* open(directory)
      yield* holder.tryAcquire("a", { ttl: 3_600_000 })
      const { fs, watchers } = counting()
      const waiter = yield* open(directory, { fs })
      for (let round = 1; round <= 5; round++) {
        const waiting = yield* Effect.forkChild(waiter.awaitTurn("b"), immediately)
        yield* until("a watcher", () => watchers.ready === round)
        yield* Fiber.interrupt(waiting)
        assert.strictEqual(watchers.open, 0)
      }
    }))

  it.live("awaitTurn fails with a typed error when no watcher can be installed", () =>
    Effect.gen(function*() {
      const directory = yield* freshDirectory
      const holder = yield* open(directory)
      yield* holder.tryAcquire("a", { ttl: 3_600_000 })
      const waiter = yield* open(directory, {
        fs: (real) => ({
          ...real,
          watch: () => {
            throw Object.assign(new Error("watch"), { code: "ENOSPC" })
          }
        })
      })
      const error = yield* Effect.flip(waiter.awaitTurn("b"))
      assert.strictEqual(error.operation, "awaitTurn")
      assert.match(error.message, /max_user_watches/)
    }))
})
