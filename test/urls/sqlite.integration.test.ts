import { assert, describe, it } from "@effect/vitest"
import { Clock, Effect, Latch, Layer } from "effect"
import { Lock } from "effect-lock"
import * as FromUrl from "effect-lock/fromUrl"
import { DatabaseSync } from "node:sqlite"
import { freshDirectory } from "../support/backends/diskLocks.ts"
import { logged } from "../support/logged.ts"

/** A new file that another connection has locked, and a layer for it. */
const lockedFile = Effect.gen(function*() {
  const file = `${yield* freshDirectory}.db`
  const other = yield* Effect.acquireRelease(
    Effect.sync(() => new DatabaseSync(file)),
    (database) => Effect.sync(() => database.close())
  )
  other.exec("BEGIN EXCLUSIVE")
  return { other, layer: FromUrl.layer(`sqlite://${file}?migrate=true`) }
})

/** Replaces the pauses between the tries to open a file. */
const pausingWith = (pause: Effect.Effect<void>) =>
  Effect.updateService(Clock.Clock, (clock): Clock.Clock => Object.assign(Object.create(clock), { sleep: () => pause }))

describe("a sqlite: URL whose file is locked", () => {
  it.effect("opens once the other connection has finished", () =>
    Effect.gen(function*() {
      const { layer, other } = yield* lockedFile
      const commit = Effect.sync(() => other.exec("COMMIT"))
      const context = yield* Layer.build(layer).pipe(pausingWith(commit))
      const { result } = yield* logged(Effect.provideContext(Lock.guard(Effect.succeed("ran"), "k"), context))
      assert.strictEqual(yield* Effect.fromResult(result), "ran")
    }))

  it.effect("fails with Throttled if the file stays locked", () =>
    Effect.gen(function*() {
      const error = yield* Layer.build((yield* lockedFile).layer).pipe(pausingWith(Effect.void), Effect.flip)
      assert.include(error.message, "Throttled: another writer has locked")
    }))

  it.effect("stops waiting when it is interrupted", () =>
    Effect.gen(function*() {
      const paused = Latch.makeUnsafe()
      const build = Layer.build((yield* lockedFile).layer).pipe(pausingWith(Effect.andThen(paused.open, Effect.never)))
      assert.strictEqual(yield* Effect.raceFirst(build, Effect.as(paused.await, "interrupted")), "interrupted")
    }))
})
