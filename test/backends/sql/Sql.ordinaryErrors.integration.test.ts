/** Errors that a database has in ordinary operation are explained, and are retried if an operator can end them. */
import { assert, describe, it } from "@effect/vitest"
import { Effect, Redacted } from "effect"
import * as Sql from "effect-lock/layers/Sql"
import { SqlError, UnknownError } from "effect/sql/SqlError"
import { reasonOf } from "../../../src/backends/sql/reasons.ts"
import { failureOf } from "../../support/backends/operations.ts"
import { operations } from "../../support/backends/redisLocks.ts"
import { locksOn, mysqlClient, on } from "../../support/backends/sqlClients.ts"
import { mariadbServer } from "../../support/servers/MariadbServer.ts"
import { oncePerFile } from "../../support/servers/oncePerFile.ts"
import { isInstalled } from "../../support/servers/ServerProcess.ts"

const reasonFor = (cause: object) => reasonOf(new SqlError({ reason: new UnknownError({ cause }) }), "effect_lock")

it("PostgreSQL's transaction_timeout ends the session, so it is retried with an unknown outcome", () => {
  const { _tag, outcome = "unknown" } = reasonFor({ code: "25P04" })
  assert.deepStrictEqual([_tag, outcome], ["Unreachable", "unknown"])
})

it("MySQL's blocked account is a refused login, and its blocked host is retried", () => {
  assert.match(reasonFor({ errno: 3955, fatal: true }).detail, /refused the login \(3955\): the account is blocked/)
  const { detail, isRetryable } = reasonFor({ errno: 1129, fatal: true })
  assert.match(detail, /host \(1129\): .*max_connect_errors/)
  assert.isTrue(isRetryable)
})

it("mysql2's refusal to send a password without TLS names the remedy", () => {
  const { _tag, detail } = reasonFor({ code: "PUBLIC_KEY_RETRIEVAL_NOT_ALLOWED", fatal: true })
  assert.strictEqual(_tag, "Unauthorized")
  assert.include(detail, "ssl-mode=REQUIRED")
})

describe.skipIf(!isInstalled("mariadbd"))("on MariaDB", () => {
  // The shared tablespace can't grow, so it stands for a small disk.
  const server = oncePerFile(mariadbServer("--innodb-data-file-path=ibdata1:12M", "--max-password-errors=1"))

  /** The superuser's client, and a way to run a statement without preparing it. */
  const setUp = Effect.gen(function*() {
    const { port } = yield* server
    const root = yield* mysqlClient(port, { maxConnections: 1 })
    const run = (statement: string) => root.unsafe(statement).unprepared
    const loginError = (username: string) =>
      Effect.map(Effect.flip(mysqlClient(port, { username })), (failure) => reasonOf(failure, "effect_lock"))
    return { loginError, port, root, run }
  })

  it.live("a trigger's error is not retried", () =>
    Effect.gen(function*() {
      const { port, run } = yield* setUp
      yield* run("CREATE DATABASE app")
      const client = yield* mysqlClient(port, { database: "app" })
      yield* on(client)(Sql.migrate())
      yield* run("CREATE TRIGGER app.refuse BEFORE INSERT ON app.effect_lock FOR EACH ROW SIGNAL SQLSTATE '45000'")
      const { reason } = yield* failureOf(operations(yield* locksOn(client)).tryAcquire("a"))
      assert.deepStrictEqual([reason._tag, reason.isRetryable], ["Protocol", false])
    }))

  it.live("exhausted prepared statements are retried", () =>
    Effect.gen(function*() {
      const { root, run } = yield* setUp
      yield* on(root)(Sql.migrate())
      const locks = operations(yield* locksOn(root))
      const { reason } = yield* Effect.acquireUseRelease(
        run("SET GLOBAL max_prepared_stmt_count = 0"),
        () => failureOf(locks.tryAcquire("a")),
        () => Effect.orDie(run("SET GLOBAL max_prepared_stmt_count = DEFAULT"))
      )
      assert.strictEqual(reason._tag, "Throttled")
      assert.match(reason.detail, /\(1461\): .*max_prepared_stmt_count/)
      yield* locks.acquire("a")
    }))

  it.live("a missing authentication plugin is a refused login", () =>
    Effect.gen(function*() {
      const { loginError, run } = yield* setUp
      yield* run("CREATE USER legacy")
      yield* run("UPDATE mysql.global_priv SET priv = JSON_SET(priv, '$.plugin', 'removed') WHERE user = 'legacy'")
      yield* run("FLUSH PRIVILEGES")
      const { _tag, detail } = yield* loginError("legacy")
      assert.strictEqual(_tag, "Unauthorized")
      assert.match(detail, /refused the login \(1524\): .*plugin is not loaded/)
    }))

  it.live("an account that is blocked after a wrong password is a refused login", () =>
    Effect.gen(function*() {
      const { loginError, port, run } = yield* setUp
      yield* run("CREATE USER forgetful IDENTIFIED BY 'right'")
      yield* Effect.flip(mysqlClient(port, { username: "forgetful", password: Redacted.make("wrong") }))
      const { _tag, detail } = yield* loginError("forgetful")
      assert.strictEqual(_tag, "Unauthorized")
      assert.match(detail, /refused the login \(4150\): the account is blocked/)
    }))

  it.live("a full disk is retried, and the lock is granted once there is room", () =>
    Effect.gen(function*() {
      const { root, run } = yield* setUp
      yield* run("SET GLOBAL innodb_file_per_table = 0")
      yield* on(root)(Sql.migrate({ table: "cramped" }))
      yield* run("CREATE TABLE filler (id INT AUTO_INCREMENT PRIMARY KEY, text VARCHAR(4000))")
      for (const rows of [100, 1]) {
        yield* Effect.flip(
          Effect.forever(run(`INSERT INTO filler (text) SELECT REPEAT('x', 4000) FROM seq_1_to_${rows}`))
        )
      }
      const locks = operations(yield* locksOn(root, { table: "cramped" }))
      // New keys fit until the lock table needs another page.
      let key = ""
      let keys = 0
      const acquireNewKey = Effect.suspend(() => locks.acquire("a", { key: key = `${keys++}`.padEnd(200, "x") }))
      const { reason } = yield* failureOf(Effect.forever(acquireNewKey))
      assert.strictEqual(reason._tag, "Throttled")
      assert.match(reason.detail, /disk \(1114\)/)
      yield* run("SET GLOBAL innodb_file_per_table = 1")
      yield* run("ALTER TABLE cramped FORCE")
      yield* locks.acquire("b", { key })
    }))

  it.live("a host without an account is named as the cause, and is retried", () =>
    Effect.gen(function*() {
      const { port } = yield* mariadbServer()
      const root = yield* mysqlClient(port, { maxConnections: 1 })
      yield* root`CREATE USER app@'192.0.2.1'`.unprepared
      yield* root`DELETE FROM mysql.global_priv WHERE host <> '192.0.2.1'`.unprepared
      yield* root`FLUSH PRIVILEGES`.unprepared
      const { detail, isRetryable } = reasonOf(yield* Effect.flip(mysqlClient(port)), "effect_lock")
      assert.match(detail, /refused this client's host \(1130\): no account allows that host/)
      assert.isTrue(isRetryable)
    }))
})
