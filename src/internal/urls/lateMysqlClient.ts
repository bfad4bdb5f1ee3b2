/**
 * A MySQL client that connects at its first statement, as PostgreSQL's does. The driver's own connects while it is built,
 * and can't be interrupted, so no limit of a call would apply.
 */
import type * as MysqlClient from "@effect/sql-mysql2/MysqlClient"
import * as Context from "effect/Context"
import * as Effect from "effect/Effect"
import * as Fiber from "effect/Fiber"
import * as Layer from "effect/Layer"
import * as Reactivity from "effect/reactivity/Reactivity"
import * as SqlClient from "effect/sql/SqlClient"
import type { SqlError } from "effect/sql/SqlError"

/** Lends the connections of `pool`. Statements share one attempt to build that, and the next tries again if it fails. */
export const layer = (
  driver: typeof MysqlClient,
  pool: Layer.Layer<SqlClient.SqlClient, SqlError>,
  maxConnections: number
): Layer.Layer<SqlClient.SqlClient> =>
  Layer.effect(
    SqlClient.SqlClient,
    Effect.gen(function*() {
      // Nobody waits for its end. If the scope has closed by then, the pool is closed at once.
      const build = Layer.buildWithScope(Layer.fresh(pool), yield* Effect.scope)
      const start = Effect.runForkWith(yield* Effect.context())
      let attempt: Fiber.Fiber<Context.Context<SqlClient.SqlClient>, SqlError> | undefined
      const built = Effect.suspend(() => {
        if (attempt === undefined || attempt.pollUnsafe()?._tag === "Failure") attempt = start(build)
        return Fiber.join(attempt)
      })
      const client = yield* SqlClient.make({
        driver: "mysql2",
        acquirer: Effect.flatMap(built, (context) => Context.get(context, SqlClient.SqlClient).reserve),
        compiler: driver.makeCompiler(),
        spanAttributes: []
      })
      // The lock's layer reads the kind and the size of a pool from these.
      return Object.assign(client, { [driver.TypeId]: driver.TypeId, config: { maxConnections } })
    })
  ).pipe(Layer.provide(Reactivity.layer))
