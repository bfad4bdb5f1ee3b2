/**
 * Leases are renewed while the program has taken every connection of the pool that it shares with its locks.
 */
import { MysqlClient } from "@effect/sql-mysql2"
import { PgClient } from "@effect/sql-pg"
import { assert, it } from "@effect/vitest"
import { Config, type Duration, Effect, Layer, Result } from "effect"
import { Lock, LockBackend, Permits, withLock } from "effect-lock"
import * as Sql from "effect-lock/layers/Sql"
import type { SqlClient } from "effect/sql/SqlClient"
import { execFile } from "node:child_process"
import { promisify } from "node:util"
import { operationsWith } from "../../../support/backends/operations.ts"
import {
  locksOn,
  mysqlClient,
  on,
  onEveryConnection,
  postgresClient,
  rewriting
} from "../../../support/backends/sqlClients.ts"
import { mysqlDatabase, mysqls, pgbouncerDatabase, postgresDatabase } from "../../../support/backends/sqlDatabases.ts"
import { logged } from "../../../support/logged.ts"
import { mariadbServer } from "../../../support/servers/MariadbServer.ts"
import { oncePerFile } from "../../../support/servers/oncePerFile.ts"
import { hasPostgres, postgresServer } from "../../../support/servers/PostgresServer.ts"
import { isInstalled } from "../../../support/servers/ServerProcess.ts"
import { inTime, until } from "../../../support/until.ts"
import { describeDatabase } from "../describeDatabase.ts"

const options = { ttl: "10 minutes", operationTimeout: "1 second" } as const

const fill = (client: SqlClient) => Effect.replicateEffect(client.reserve, 4)

/** Renews all leases at once, and tells for each whether that worked. */
type Round = Effect.Effect<ReadonlyArray<boolean>>

/** Allows many rounds: on a busy machine the spare can time out, which sends the next round to the pool. */
const untilAllRenew = (round: Round): Round =>
  Effect.repeat(round, { until: (renewed) => renewed.every(Boolean), times: 60 })

const anyOfThree = (round: Round): Round =>
  Effect.map(Effect.replicateEffect(round, 3), (rounds) => rounds[0]!.map((_, n) => rounds.some((each) => each[n])))

/** Holds a lock, a read lock and a permit, and renews them in rounds while the pool is full. */
const renewInFullPool = (client: SqlClient, locks: LockBackend["Service"], repeat = untilAllRenew) =>
  Effect.gen(function*() {
    const patient = <A, E, R>(self: Effect.Effect<A, E, R>) => Effect.retry(self, { times: 20 })
    const leases = [
      yield* patient(withLock("k", options)),
      yield* patient(Lock.withReadLock("r", options)),
      yield* patient(Permits.make("p", 2, options).takeScoped(1))
    ]
    const all = Effect.forEach(leases, ({ renew }) => Effect.isSuccess(renew), { concurrency: "unbounded" })
    return yield* Effect.scoped(Effect.andThen(fill(client), repeat(all)))
  }).pipe(
    Effect.scoped,
    Effect.provideService(LockBackend, locks),
    logged,
    Effect.map(({ lines, result }) => ({
      renewed: Result.getOrThrow(result),
      lines: lines.filter((line) => line.includes("spare"))
    }))
  )

const databases = [
  { name: "PostgreSQL", isThere: hasPostgres, database: postgresDatabase() },
  ...mysqls.map((each) => ({ ...each, database: mysqlDatabase(each) }))
]

for (const { database, isThere, name } of databases) {
  const migrated = Effect.tap(Effect.flatten(database), (client) => on(client)(Sql.migrate()))

  describeDatabase(`the spare client on ${name}`, isThere, () => {
    it.live("renews beside a full pool, is logged once, and leaves no lock or connection behind", () =>
      Effect.gen(function*() {
        const client = yield* migrated
        const locks = yield* locksOn(client)
        const { lines, renewed } = yield* renewInFullPool(client, locks)
        assert.deepStrictEqual(renewed, [true, true, true])
        assert.lengthOf(lines, 1)
        assert.match(lines[0]!, /renewals needed a spare client.*give the locks a client of their own/)
        const holders = Effect.forEach(["k", "r", "p"], (key) => Lock.inspect(key))
        assert.deepStrictEqual(yield* Effect.provideService(holders, LockBackend, locks), [[], [], []])
        const sessions = client.onDialectOrElse({
          pg: () => client`SELECT 1 FROM pg_stat_activity WHERE datname = current_database() AND usename IS NOT NULL`,
          orElse: () => client`SELECT 1 FROM information_schema.processlist WHERE db = DATABASE()`
        })
        yield* until("only the pool is connected", Effect.map(sessions, ({ length }) => length <= 4))
      }))

    it.live("uses the table that the user's client has located", () =>
      Effect.gen(function*() {
        const client = yield* migrated
        const schema = `other${name.toLowerCase()}`
        yield* client.unsafe(`CREATE SCHEMA ${schema}`)
        yield* on(client)(Sql.migrate({ table: `${schema}.effect_lock` }))
        yield* onEveryConnection(client, name === "PostgreSQL" ? `SET search_path = ${schema}` : `USE ${schema}`)
        assert.deepStrictEqual((yield* renewInFullPool(client, yield* locksOn(client))).renewed, [true, true, true])
      }))

    it.live("is made again if the first one does not connect in time", () =>
      Effect.gen(function*() {
        const client = yield* migrated
        const driver = name === "PostgreSQL" ? PgClient : MysqlClient
        let spares = 0
        const spare = (config: never) =>
          Layer.suspend((): Layer.Layer<SqlClient, unknown> =>
            ++spares === 1 ? Layer.effectContext(Effect.never) : driver.layer(config)
          )
        const { renewed } = yield* renewInFullPool(client, yield* locksOn(client, { spare }))
        assert.deepStrictEqual(renewed, [true, true, true])
        assert.isAbove(spares, 1)
      }))

    it.live("is not made if it is turned off, and the log says why if it can't be made", () =>
      Effect.gen(function*() {
        const cases: ReadonlyArray<readonly [Sql.Options["spare"], boolean, RegExp]> = [
          [false, false, /^$/],
          [undefined, true, /^renewals have no spare client \(the client is wrapped[^\n]*$/],
          [
            () => Layer.effectContext(Effect.fail("no")),
            false,
            /^renewals have no spare client .*made no SqlClient[^\n]*$/
          ]
        ]
        yield* Effect.forEach(cases, ([spare, isWrapped, line]) =>
          Effect.gen(function*() {
            const client = yield* migrated
            const locks = yield* locksOn(isWrapped ? rewriting(client, (text) => text) : client, { spare })
            const { lines, renewed } = yield* renewInFullPool(client, locks, anyOfThree)
            assert.deepStrictEqual(renewed, [false, false, false])
            assert.match(lines.join("\n"), line)
          }), { concurrency: "unbounded" })
      }))
  })
}

const pooled = pgbouncerDatabase({ prepare: false })

it.live.skipIf(!hasPostgres || !isInstalled("pgbouncer"))(
  "a spare renews through PgBouncer",
  () =>
    Effect.gen(function*() {
      const client = yield* Effect.flatten(pooled)
      yield* on(client)(Sql.migrate())
      assert.deepStrictEqual((yield* renewInFullPool(client, yield* locksOn(client))).renewed, [true, true, true])
    })
)

for (const mysql of mysqls) {
  const database = mysqlDatabase(mysql, { poolConfig: { waitForConnections: false } })

  it.live.skipIf(!mysql.isThere)(
    `on ${mysql.name}, a spare from configuration renews beside a full pool that does not wait`,
    () =>
      Effect.gen(function*() {
        const client = yield* Effect.flatten(database)
        yield* on(client)(Sql.migrate())
        const built = yield* on(client)(Layer.build(Sql.layerConfig({ spare: Config.succeed(MysqlClient.layer) })))
        const locks = yield* Effect.provide(LockBackend, built)
        const { lines, renewed } = yield* renewInFullPool(client, locks)
        assert.deepStrictEqual(renewed, [true, true, true])
        // A spare that inherited the option would reject the third renewal of a round, and that is logged.
        assert.notMatch(lines.join("\n"), /have no spare client/)
      })
  )
}

it.live.skipIf(!hasPostgres)("a spare renews beside a full pool with an acquireTimeout", () =>
  Effect.gen(function*() {
    const { port } = yield* postgresServer()
    yield* on(yield* postgresClient(port))(Sql.migrate())
    const client = yield* postgresClient(port, { acquireTimeout: "300 millis" })
    yield* until("the pool is connected", Effect.isSuccess(Effect.scoped(fill(client))))
    assert.deepStrictEqual((yield* renewInFullPool(client, yield* locksOn(client))).renewed, [true, true, true])
  }))

describeDatabase("a client with multiplex", hasPostgres, () => {
  const multiplexed = postgresDatabase()

  it.live("renews its other leases while one renewal waits for a locked row", () =>
    Effect.gen(function*() {
      const root = (yield* Effect.flatten(multiplexed)) as PgClient.PgClient & SqlClient
      yield* on(root)(Sql.migrate())
      const client = yield* postgresClient(root.config.port!, { ...root.config, multiplex: true })
      const locks = operationsWith({ ttl: "10 minutes", budget: "1 minute" })(yield* locksOn(client))
      const [blocked, other] = [yield* locks.acquire("a", { key: "blocked" }), yield* locks.acquire("b")]
      const waiting =
        root`SELECT 1 FROM pg_stat_activity WHERE wait_event_type = 'Lock' AND datname = current_database()`
      const transaction = yield* root.reserve
      yield* Effect.acquireRelease(
        transaction.executeUnprepared("BEGIN", [], undefined),
        () => Effect.orDie(transaction.executeUnprepared("ROLLBACK", [], undefined))
      )
      yield* transaction.executeUnprepared("SELECT 1 FROM effect_lock WHERE name = 'blocked' FOR UPDATE", [], undefined)

      // The first renewal occupies the shared connection. Once it is overdue, the next ones go to the spare client.
      const renewBlocked = (budget: Duration.Input) => locks.renew("a", blocked.handle, { key: "blocked", budget })
      for (const [count, budget] of [[1, "1 millis"], [2, "1 minute"]] as const) {
        yield* Effect.forkChild(renewBlocked(budget))
        yield* until("the renewal waits for its row", Effect.map(waiting, ({ length }) => length >= count))
      }
      assert.strictEqual(
        yield* inTime("the other lease is renewed", locks.renewalOutcome("b", other.handle)),
        "Renewed"
      )
    }))
})

const mariadb = oncePerFile(mariadbServer())

describeDatabase("a spare that MariaDB refuses", isInstalled("mariadbd"), () => {
  for (const source of ["poolConfig", "url", "uri"]) {
    it.live(`lets the process end, with maxIdle in the client's ${source}`, () =>
      Effect.gen(function*() {
        const { port } = yield* mariadb
        const root = yield* mysqlClient(port)
        yield* on(root)(Sql.migrate())
        yield* root.unsafe(`CREATE USER '${source}'@'127.0.0.1' WITH MAX_USER_CONNECTIONS 4`)
        yield* root.unsafe(`GRANT ALL ON effect_lock TO '${source}'@'127.0.0.1'`)
        const file = `${import.meta.dirname}/SqlRefusedSpare.worker.ts`
        const worker = ["--conditions=effect-lock-source", file, String(port), source]
        const { stdout } = yield* Effect.promise((signal) => promisify(execFile)(process.execPath, worker, { signal }))
        assert.match(stdout, /renewals have no spare client \(the database is short of connections/)
      }))
  }
})
