/**
 * What a worker process does: several callers take one lock in rounds, and write `in` and `out` with their fencing token
 * to a journal. Two holders at once, or tokens out of order, show there whatever happens to a process in between.
 */
import { Console, Effect, Option } from "effect"
import { type LockBackend, type LockOptions, withLock } from "effect-lock"

export const journalRounds = <E>(
  start: Effect.Effect<unknown>,
  { callers, options, rounds }: { readonly callers: number; readonly rounds: number; readonly options: LockOptions },
  write: (what: string) => Effect.Effect<unknown, E>
): Effect.Effect<void, unknown, LockBackend> =>
  Effect.gen(function*() {
    const round = Effect.scoped(Effect.gen(function*() {
      const token = Option.getOrThrow((yield* withLock("k", options)).fencingToken)
      yield* write(`in ${token}`)
      yield* write(`out ${token}`)
    }))
    yield* Console.log("ready")
    yield* start
    yield* Effect.forEach(
      Array.from({ length: callers }),
      () => Effect.repeat(round, { times: rounds - 1 }),
      { concurrency: "unbounded", discard: true }
    )
    yield* Console.log("done")
  })
