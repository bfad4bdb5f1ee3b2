/** The commands of `worker.ts` that guard a SQL transaction. */
import type * as Effects from "effect"
import type * as Package from "effect-lock"
import type * as SqlLock from "effect-lock/layers/Sql"
import type * as AsyncSql from "effect-lock/promises/sql"
import type * as Sql from "effect/sql/SqlClient"
import { clientOf, type Load } from "./workerFencesAndMarks.ts"
import type { RunOn } from "./workerJobs.ts"
import type { Answering } from "./workerProtocol.ts"

export const answeringGuards = async (load: Load, runOn: RunOn): Promise<Answering<"guard" | "guardAfterHandOver">> => {
  const { Effect, Fiber, Option, Scope } = await load<typeof Effects>("effect")
  const { withLock } = await load<typeof Package>("effect-lock")

  const inTransaction = async <A, E>(
    url: string,
    work: (sql: Sql.SqlClient) => Effects.Effect.Effect<A, E, Sql.SqlClient>
  ): Promise<A> => {
    const { SqlClient } = await load<typeof Sql>("effect/sql/SqlClient")
    const transaction = Effect.flatMap(SqlClient, (sql) => sql.withTransaction(work(sql)))
    return Effect.runPromise(Effect.provide(transaction, await clientOf(load, url)))
  }

  const acquireThroughHandOver = Effect.fnUntraced(function*(key: string) {
    const acquire = Scope.provide(withLock(key, { ttl: "10 minutes", handOver: "1 minute" }), Scope.makeUnsafe())
    const first = yield* acquire
    const second = yield* Effect.forkChild(acquire, { startImmediately: true })
    yield* first.release
    return yield* Fiber.join(second)
  })

  return {
    guardAfterHandOver: async ({ key, url }) => {
      const lease = await runOn(url, acquireThroughHandOver(key))
      // The guard for async code does not support SQLite.
      if (url.startsWith("sqlite:")) {
        const { assertHeld } = await load<typeof SqlLock>("effect-lock/layers/Sql")
        await inTransaction(url, () => assertHeld(lease))
      } else {
        const { assertHeld } = await load<typeof AsyncSql>("effect-lock/promises/sql")
        await inTransaction(url, (sql) =>
          Effect.flatMap(Effect.context(), (transaction) => {
            const query = (text: string) => Effect.runPromiseWith(transaction)(sql.unsafe(text).unprepared)
            return Effect.promise(() => assertHeld(lease, query))
          }))
      }
      return { ownerId: lease.ownerId, token: String(Option.getOrThrow(lease.fencingToken)) }
    },
    guard: async ({ key, ownerId, token, url }) => {
      const { assertHeld } = await load<typeof SqlLock>("effect-lock/layers/Sql")
      const namespace = new URL(url).searchParams.get("namespace") ?? undefined
      const guard = assertHeld({ key, ownerId, fencingToken: Option.some(BigInt(token)) }, { namespace })
      return inTransaction(
        url,
        () => Effect.match(guard, { onFailure: ({ _tag }) => _tag, onSuccess: () => "accepted" })
      )
    }
  }
}
