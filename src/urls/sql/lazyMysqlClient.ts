/**
 * A MySQL client that connects at its first statement, as PostgreSQL's does. The driver's own client connects while its
 * layer is built. That build can't be interrupted, so a lock call's timeouts would not limit the time to connect.
 */
import type * as MysqlClient from "@effect/sql-mysql2/MysqlClient"
import * as Context from "effect/Context"
import * as Effect from "effect/Effect"
import * as Layer from "effect/Layer"
import * as Reactivity from "effect/reactivity/Reactivity"
import * as SqlClient from "effect/sql/SqlClient"
import type { SqlError } from "effect/sql/SqlError"
import { detachedBuild } from "../../backends/sql/pool/detachedBuild.ts"

/**
 * Provides a client that builds the `pool` layer only when the first SQL statement runs. Concurrent statements wait for
 * the same build. If it fails, the next statement tries again.
 */
export const layer = (
  driver: typeof MysqlClient,
  pool: Layer.Layer<SqlClient.SqlClient, SqlError>,
  maxConnections: number
): Layer.Layer<SqlClient.SqlClient> =>
  Layer.effect(
    SqlClient.SqlClient,
    Effect.gen(function*() {
      const build = yield* detachedBuild(pool)
      const client = yield* SqlClient.make({
        driver: "mysql2",
        acquirer: Effect.flatMap(build.result, (context) => Context.get(context, SqlClient.SqlClient).reserve),
        compiler: driver.makeCompiler(),
        spanAttributes: []
      })
      // The SQL backend reads the driver and the pool size from these properties.
      return Object.assign(client, { [driver.TypeId]: driver.TypeId, config: { maxConnections } })
    })
  ).pipe(Layer.provide(Reactivity.layer))
