/** A resource that the tests of a file share. */
import { Effect, Exit, Scope } from "effect"
import { afterAll } from "vitest"

/** Starts when a test of the file first needs it, and ends with the file. */
export const oncePerFile = <A, E>(self: Effect.Effect<A, E, Scope.Scope>): Effect.Effect<A> => {
  const scope = Scope.makeUnsafe()
  afterAll(() => Effect.runPromise(Scope.close(scope, Exit.void)))
  let started: Promise<A> | undefined
  return Effect.promise(() => started ??= Effect.runPromise(Scope.provide(self, scope)))
}
