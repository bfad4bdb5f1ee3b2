/** Runs the pages' functions for PostgreSQL, each on an empty database. */
import { assert, describe, it } from "@effect/vitest"
import { Effect } from "effect"
import { LockBackend } from "effect-lock"
import type { Locks } from "effect-lock/promises"
import { fromUrl } from "effect-lock/promises/fromUrl"
import type { SqlClient } from "effect/sql/SqlClient"
import { chmodSync, chownSync, statSync } from "node:fs"
import { locksOn, on, postgresClient } from "../../support/backends/sqlClients.ts"
import { importSample } from "../../support/pages/importSample.ts"
import { asyncSamples } from "../../support/pages/pages.ts"
import { certificate, filesOf } from "../../support/servers/certificate.ts"
import { hasPostgres, postgresServer } from "../../support/servers/PostgresServer.ts"
import { until } from "../../support/until.ts"
import { blockWith, inlineCode, lacksAny } from "./commands/terminal.ts"

const closing = (open: () => Locks) =>
  Effect.acquireRelease(Effect.sync(open), (locks) => Effect.promise(() => locks.close()))

const patient = { ttl: "5m", operationTimeout: "1m" } as const

/** A server with a new certificate, in which the role `app` has a password and owns the database `shop`. */
const serverWithTls = Effect.gen(function*() {
  const own = yield* certificate
  const { cert, key } = yield* filesOf(own)
  const { directory, port } = yield* postgresServer(`ssl_cert_file=${cert}`, `ssl_key_file=${key}`)
  // PostgreSQL refuses a key that another user owns or can read.
  const { gid, uid } = statSync(directory)
  chownSync(key, uid, gid)
  chmodSync(key, 0o600)
  const admin = yield* postgresClient(port)
  yield* admin`CREATE ROLE app LOGIN PASSWORD 'p@ss&word'`
  yield* admin`CREATE DATABASE shop OWNER app`
  yield* admin`ALTER SYSTEM SET ssl = on`
  yield* admin`SELECT pg_reload_conf()`
  const ca = String(own.cert)
  const connect = Effect.flatMap(postgresClient(port, { ssl: { ca } }), (sql) => sql`SELECT 1`)
  yield* until("the server accepts TLS", Effect.isSuccess(Effect.scoped(connect)))
  return { ca, port }
})

describe.skipIf(!hasPostgres)("the recipes for PostgreSQL", () => {
  it.live.skipIf(lacksAny("openssl"))(
    "async locks from settings exclude those from a URL, check the certificate, and leave public empty",
    () =>
      Effect.gen(function*() {
        const { ca, port } = yield* serverWithTls
        const { postgresLocks } = yield* importSample<{ postgresLocks(...settings: ReadonlyArray<unknown>): Locks }>(
          asyncSamples().find(({ code }) => code.includes("export const postgresLocks"))!.code
        )
        const trusting = (ca: string) => closing(() => postgresLocks("127.0.0.1", port, "shop", "app", "p@ss&word", ca))
        const [locks, mistrusting] = [yield* trusting(ca), yield* trusting(String((yield* certificate).cert))]
        const options = inlineCode("docs/promises.md", "table=")
        const rival = yield* closing(() => fromUrl(`postgres://app:p%40ss%26word@127.0.0.1:${port}/shop?${options}`))
        const isFree = async (locks: Locks) => (await locks.withLockIfAvailable("k", patient, () => {})).acquired

        yield* Effect.promise(async () => {
          assert.isFalse(await locks.withLock("k", patient, () => isFree(rival)))
          assert.isTrue(await isFree(rival))
          assert.match(String(await isFree(mistrusting).catch(String)), /certificate/)
        })
        const sql = yield* postgresClient(port, { database: "shop" })
        assert.isEmpty(yield* sql`SELECT 1 FROM pg_tables WHERE schemaname = 'public'`)
      })
  )

  it.live("the guarded transaction commits under its lock, and not after the lock was broken", () =>
    Effect.gen(function*() {
      const { port } = yield* postgresServer()
      const sql = yield* postgresClient(port)
      const backend = yield* locksOn(sql, { table: "locks.effect_lock", migrate: true, createSchema: true })
      yield* sql`CREATE TABLE demo_closed (month text)`
      const run = Effect.fnUntraced(function*(code: string) {
        const { closeMonth } = yield* importSample<{
          closeMonth: Effect.Effect<void, { _tag: string }, LockBackend | SqlClient>
        }>(code)
        return yield* on(sql)(Effect.provideService(closeMonth, LockBackend, backend))
      })
      const code = blockWith("docs/backends/sql.md", "export const closeMonth")
      const broken = code.replace(/const lease = .*/, "$&\nyield* sql`UPDATE locks.effect_lock SET owner_id = NULL`")

      yield* run(code)
      assert.strictEqual((yield* Effect.flip(run(broken)))._tag, "LockLost")
      assert.lengthOf(yield* sql`SELECT 1 FROM demo_closed`, 1)
    }))
})
