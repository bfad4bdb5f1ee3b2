/**
 * The laws of the port on real databases. All of them run on PostgreSQL with LISTEN. The others get a sample, and all
 * laws in `npm run test:full`.
 */
import { Duration, Effect, type Scope } from "effect"
import * as Sql from "effect-lock/layers/Sql"
import { BackendLaws } from "effect-lock/testing"
import type { SqlError } from "effect/sql/SqlError"
import { locksOn, on, type Open, warmLocksOn } from "../../support/backends/sqlClients.ts"
import {
  allMysqls,
  mysqlDatabase,
  pgbouncerDatabase,
  pgliteDatabase,
  postgresDatabase,
  sqliteDatabase
} from "../../support/backends/sqlDatabases.ts"
import { oncePerFile } from "../../support/servers/oncePerFile.ts"
import { hasPostgres } from "../../support/servers/PostgresServer.ts"
import { isInstalled } from "../../support/servers/ServerProcess.ts"
import { sized } from "../../support/size.ts"
import { testLaws } from "../../support/testLaws.ts"

interface Variant {
  readonly isThere?: boolean
  readonly laws?: typeof BackendLaws.all
  readonly options?: Sql.Options
}

const keeps = async (
  name: string,
  database: Effect.Effect<Open, SqlError, Scope.Scope>,
  { isThere = true, laws = sample, options = {} }: Variant = {}
) => {
  // They share nothing but the table.
  const migrated = oncePerFile(
    Effect.tap(database, (open) => Effect.scoped(Effect.flatMap(open, (client) => on(client)(Sql.migrate()))))
  )
  await testLaws.skipIf(!isThere)(
    `${name} keeps the laws`,
    Effect.gen(function*() {
      const open = yield* migrated
      const first = yield* open
      return BackendLaws.LawEnvironment.make({
        first: yield* warmLocksOn(first, options),
        second: yield* warmLocksOn(yield* open, options),
        withNamespace: (namespace) => locksOn(first, { ...options, namespace }),
        ttl: Duration.seconds(2),
        expirySlack: Duration.seconds(2),
        budget: Duration.seconds(5),
        contenders: 10,
        acquisitions: 150,
        positions: 40
      })
    }),
    { concurrent: true, laws }
  )
}

// The laws that depend on a dialect's statements and don't wait long.
const some = /^(exclusion|replay|refusal|namespace|names|fencing|break|closed|limits|concurrency)\//
const someOfParts = /^parts\/(plain-excludes|release-one|inspect-all|drain-one|keeps-room)/
const sample = sized({
  whole: BackendLaws.all,
  sample: BackendLaws.all.filter(({ id }) => some.test(id) || someOfParts.test(id))
})

await keeps("SQLite", sqliteDatabase)
await keeps("PostgreSQL with LISTEN", postgresDatabase(), {
  isThere: hasPostgres,
  laws: BackendLaws.all,
  options: { wakeUp: "listen" }
})
await keeps("PostgreSQL", postgresDatabase(), { isThere: hasPostgres })
await keeps("PostgreSQL behind pgbouncer", pgbouncerDatabase(), { isThere: hasPostgres && isInstalled("pgbouncer") })
for (const each of allMysqls) await keeps(each.name, mysqlDatabase(each), { isThere: each.isThere })

// Its client has one connection, which an interruption must not lose.
const interruptions = BackendLaws.all.filter(({ id }) => id === "interruption/renew")
await keeps("PGlite", pgliteDatabase, { laws: sized({ whole: BackendLaws.all, sample: interruptions }) })
