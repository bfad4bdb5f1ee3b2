/** Processes that use one lock table for as long as the scope lasts. */
import { assert } from "@effect/vitest"
import { Effect, Fiber } from "effect"
import { LockBackend, withLock } from "effect-lock"
import type * as Sql from "effect-lock/layers/Sql"
import type { SqlClient } from "effect/sql/SqlClient"
import { locksOn } from "../../support/backends/sqlClients.ts"
import { until } from "../../support/until.ts"

// SQLite has one writer at a time, so without a pause no other client would get a turn.
const pause = Effect.sleep("20 millis")

/**
 * One process on each client. It holds a lock that it must never lose, takes others, and competes for a shared one.
 * `awaitProgress` waits until each has made progress, and fails if one of them has failed.
 */
export const backgroundLoad = (clients: ReadonlyArray<SqlClient>, options?: Sql.Options) =>
  Effect.gen(function*() {
    const rounds = clients.map(() => 0)
    let turns = 0
    let holders = 0
    const takeTurns = Effect.forever(
      Effect.scoped(Effect.gen(function*() {
        yield* withLock("everybody's")
        holders++
        yield* Effect.sleep("1 millis")
        assert.strictEqual(holders--, 1, "two processes hold one lock at a time")
        turns++
      })).pipe(Effect.andThen(pause))
    )
    const work = (index: number) =>
      Effect.gen(function*() {
        const lease = yield* withLock(`held by ${index}`)
        while (true) {
          yield* Effect.scoped(withLock(`taken by ${index}`, { wait: 0 }))
          yield* lease.renew
          rounds[index]!++
          yield* pause
        }
      })
    const processes = yield* Effect.forEach(
      clients,
      (client, index) =>
        Effect.flatMap(
          locksOn(client, options),
          (locks) =>
            Effect.all([work(index), takeTurns], { concurrency: "unbounded" }).pipe(
              Effect.provideService(LockBackend, locks)
            )
        ).pipe(Effect.scoped, Effect.forkScoped)
    )
    return {
      awaitProgress: (when: string) =>
        Effect.suspend(() => {
          const [before, turnsBefore] = [[...rounds], turns]
          const have = () => turns > turnsBefore && rounds.every((count, index) => count > before[index]!)
          return Effect.raceFirst(
            until(`each process takes locks and renews its lease ${when}`, have),
            Fiber.joinAll(processes)
          )
        })
    }
  })
