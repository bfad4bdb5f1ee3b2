/**
 * Makes a closing layer wait for its interrupted MySQL statements to end.
 *
 * `MysqlClient` gives an interrupted statement five seconds to end, and then destroys its connection. If the pool has
 * begun to close meanwhile, mysql2 waits for that connection for ever. Waiting in the layer prevents that, because the
 * layer closes before its pools do.
 */
import * as Effect from "effect/Effect"
import * as Latch from "effect/Latch"
import type * as Scope from "effect/Scope"

/** Wraps the statements of each request, so that the layer learns when they end. */
export type TrackStatements = <A, E>(statements: Effect.Effect<A, E>) => Effect.Effect<A, E>

/**
 * Adds a finalizer that waits for the tracked statements. Run this after making the spare SQL client: finalizers run in
 * reverse order, and the wait must end before that client closes.
 */
export const awaitStatementsOnClose: Effect.Effect<TrackStatements, never, Scope.Scope> = Effect.suspend(() => {
  let running = 0
  const haveEnded = Latch.makeUnsafe(true)
  const begin = Effect.sync(() => running++ === 0 && haveEnded.closeUnsafe())
  const end = Effect.sync(() => --running === 0 && haveEnded.openUnsafe())
  const track: TrackStatements = (statements) => Effect.acquireUseRelease(begin, () => statements, () => end)
  // Don't wait for ever: in an older `MysqlClient`, a statement that waits for a connection ignores interruption.
  const wait = Effect.timeoutOption(haveEnded.await, "6 seconds")
  return Effect.as(Effect.addFinalizer(() => wait), track)
})
