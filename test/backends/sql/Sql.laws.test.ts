/**
 * The laws of the port on real databases. All of them run on PostgreSQL with LISTEN. The others get a sample, and all
 * laws in `npm run test:full`.
 */
import { describe, it } from "@effect/vitest"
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

const keeps = async (
  name: string,
  database: Effect.Effect<Open, SqlError, Scope.Scope>,
  laws = BackendLaws.all,
  options: Sql.Options = {}
) => {
  // They share nothing but the table.
  const open = await Effect.runPromise(oncePerFile(database))
  await Effect.runPromise(Effect.scoped(Effect.flatMap(open, (client) => on(client)(Sql.migrate()))))
  await testLaws(
    `${name} keeps the laws`,
    Effect.gen(function*() {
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

await keeps("SQLite", sqliteDatabase, sample)

if (hasPostgres) {
  await keeps("PostgreSQL with LISTEN", postgresDatabase(), BackendLaws.all, { wakeUp: "listen" })
  await keeps("PostgreSQL", postgresDatabase(), sample)
  if (isInstalled("pgbouncer")) await keeps("PostgreSQL behind pgbouncer", pgbouncerDatabase(), sample)
  else describe.skip("PostgreSQL behind pgbouncer", () => it("pgbouncer is not installed", () => {}))
} else describe.skip("PostgreSQL keeps the laws", () => it("postgresql is not installed", () => {}))

for (const each of allMysqls) {
  if (each.isThere) await keeps(each.name, mysqlDatabase(each), sample)
  else describe.skip(`${each.name} keeps the laws`, () => it("is not installed", () => {}))
}

// Its client has one connection, which an interruption must not lose.
const interruptions = BackendLaws.all.filter(({ id }) => id === "interruption/renew")
await keeps("PGlite", pgliteDatabase, sized({ whole: BackendLaws.all, sample: interruptions }))
