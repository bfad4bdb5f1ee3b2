/** The holder's work keeps Node's threads busy, so that each file call waits for one. The disk and time are virtual. */
import { assert, describe, it } from "@effect/vitest"
import { Clock, Effect, FileSystem, Path, PlatformError } from "effect"
import { withLock } from "effect-lock"
import { TestClock } from "effect/testing"
import * as File from "../../../src/layers/File.ts"
import { Disk, fileSystemOf, type Step } from "../../support/backends/modelDisk.ts"

/** A file system in memory, on which every call first runs `waitForThread`, even one that closes a file. */
const queueing = (clock: Clock.Clock, waitForThread: Effect.Effect<void>): FileSystem.FileSystem => {
  const step: Step = (_method, _path, run) =>
    Effect.flatMap(waitForThread, () => {
      const answer = run()
      return PlatformError.isPlatformError(answer) ? Effect.fail(answer) : Effect.succeed(answer)
    })
  const fs = fileSystemOf(new Disk(1), step, () => clock.currentTimeMillisUnsafe(), {})
  return {
    ...fs,
    open: (path, options) =>
      Effect.map(
        Effect.acquireRelease(fs.open(path, options), () => waitForThread),
        (file) => ({ ...file, readAlloc: (size) => Effect.andThen(waitForThread, file.readAlloc(size)) })
      )
  }
}

describe("busy threads", () => {
  it.effect("a holder keeps a lease of 30 seconds while each file call takes 1.2 seconds", () =>
    Effect.gen(function*() {
      let isBusy = false
      const fs = queueing(yield* Clock.Clock, Effect.suspend(() => isBusy ? Effect.sleep(1200) : Effect.void))
      yield* TestClock.adjust("1 day")
      yield* Effect.gen(function*() {
        const lease = yield* withLock("k", { ttl: "30 seconds" })
        isBusy = true
        yield* TestClock.adjust("2 minutes")
        isBusy = false
        yield* TestClock.adjust("2 seconds")
        assert.strictEqual((yield* Effect.exit(lease.check))._tag, "Success")
      }).pipe(
        Effect.scoped,
        Effect.provide(File.layer({ directory: "/locks" })),
        Effect.provideService(FileSystem.FileSystem, fs),
        Effect.provide(Path.layer)
      )
    }))
})
