/**
 * Permits and readers in a lock table, on every database: the races and faults that could admit too many holders.
 */
import { assert, describe, it } from "@effect/vitest"
import { Deferred, Effect, Fiber, Logger, Stream } from "effect"
import { Fence, Lock, LockBackend } from "effect-lock"
import * as Sql from "effect-lock/layers/Sql"
import type { SqlClient } from "effect/sql/SqlClient"
import { maxHolders } from "../../../../src/backends/sql/parts/columnFormat.ts"
import { dialectOf } from "../../../../src/backends/sql/pool/client.ts"
import { reader } from "../../../../src/internal/common/contract/parts.ts"
import { failureOf, refused, tokenOf } from "../../../support/backends/operations.ts"
import { mysqlClient, on, onEveryConnection } from "../../../support/backends/sqlClients.ts"
import { logged } from "../../../support/logged.ts"
import { releases } from "../../../support/released/tables.ts"
import { isEarly } from "../../../support/released/versions.ts"
import { sized } from "../../../support/size.ts"
import { inTime, until } from "../../../support/until.ts"
import {
  budget,
  type Database,
  databases,
  hours,
  instant,
  intercepting,
  isChange,
  of,
  overtaken,
  partsOn,
  readingFirst,
  setUp,
  withClockAhead
} from "./parts.ts"

const [one, two] = [of(1, 2), of(2, 2)]

/** Entries of `count` made-up readers that expire at `until`, in microseconds since 1970. */
const strangers = (count: number, until: number): string =>
  Array.from({ length: count }, (_, n) => `|s${n} 1 held ${String(until).padStart(18, "0")} 1 1000000 0 {}|`).join("")

const append = (root: SqlClient, text: string) =>
  root.onDialectOrElse({
    mysql: () => root`UPDATE effect_lock SET parts = CONCAT(parts, ${text})`,
    orElse: () => root`UPDATE effect_lock SET parts = parts || ${text}`
  })

const older = (database: Database) => {
  for (const [version, { locks: tables }] of releases) {
    it.live(`a table of ${version} serves plain locks as it is, and parts ${isEarly(version) ? "after migrate" : "too"}`, () =>
      Effect.gen(function*() {
        const root = yield* yield* database.database
        for (const statement of tables[dialectOf(root)!]) yield* root.unsafe(statement).unprepared
        const locks = yield* partsOn(root)
        const alone = yield* locks.take("a")
        yield* locks.waits("b")
        assert.strictEqual(yield* locks.release("b"), "NotHeld")
        assert.isTrue(yield* locks.tryRenew(alone))
        assert.deepStrictEqual(yield* locks.holders, ["a"])
        assert.lengthOf(yield* Stream.runCollect(locks.backend.list!("")), 1)
        assert.strictEqual(yield* locks.breakLock("b", true), "NotHeld")
        assert.strictEqual(yield* locks.releaseGrant(alone), "Released")
        if (isEarly(version)) {
          const { message, outcome, reason } = yield* failureOf(locks.attempt("c", one))
          assert.deepStrictEqual([reason._tag, outcome], ["Misconfigured", "none"])
          assert.match(message, /out of date.*: run the command effect-lock migrate.*, or set your program's option /)
          yield* on(root)(Sql.migrate())
        }
        assert.isTrue(tokenOf(yield* locks.take("c", one)) >= tokenOf(alone) + 64n)
      }))
  }
}

const trust = (database: Database) => {
  it.live("a grant between the read and the write is counted", () =>
    Effect.gen(function*() {
      const { locks, root } = yield* setUp(database)
      const late = (by: Effect.Effect<unknown, unknown>) => partsOn(overtaken(root, by))
      assert.isFalse(yield* (yield* late(locks.take("plain"))).gets("a", one), "beside the holder of all of it")
      yield* locks.release("plain")
      assert.isTrue(yield* (yield* late(locks.take("b", of(1, 3)))).gets("c", of(1, 3)), "it has room still")
      assert.isFalse(yield* (yield* late(locks.take("d", of(1, 3)))).gets("e", of(1, 3)), "a fourth of three")
      assert.deepStrictEqual(yield* locks.holders, ["b", "c", "d"])
    }))

  it.live("a part that looked expired but was renewed before the write is counted", () =>
    Effect.gen(function*() {
      const { locks, root } = yield* setUp(database)
      // Alone, the whole lock looks free. Beside a longer part, only its entry looks expired.
      for (const company of [[], ["long"]]) {
        for (const ownerId of company) yield* locks.take(ownerId, one, hours(5))
        const renewed = yield* locks.take(`short ${company.length}`, company.length === 0 ? two : one)
        const late = yield* partsOn(overtaken(withClockAhead(root), locks.tryRenew(renewed, hours(5))))
        assert.isFalse(yield* late.gets("late", one))
        assert.strictEqual(yield* locks.releaseGrant(renewed), "Released")
      }
    }))

  it.live("a read from a replica whose clock is ahead ends no part", () =>
    Effect.gen(function*() {
      const { locks, root } = yield* setUp(database)
      const misled = yield* partsOn(withClockAhead(root, "reads"))
      const short = yield* locks.take("short", one)
      assert.isFalse(yield* misled.gets("a", two))
      yield* locks.take("long", one, hours(5))
      assert.isFalse(yield* misled.gets("b", one))
      assert.isTrue(yield* locks.tryRenew(short))
    }))

  it.live("a part never revives after the shared lock has ended", () =>
    Effect.gen(function*() {
      const { locks, root } = yield* setUp(database)
      // Afterwards the clock is back, and the entry itself has not expired.
      const later = yield* partsOn(withClockAhead(root))
      const endings = {
        "a plain holder": Effect.flatMap(later.take("plain"), later.releaseGrant),
        "a plain holder that stays": later.take("stays"),
        "another part": Effect.flatMap(later.take("part", two), later.releaseGrant),
        "an operator's UPDATE": root`UPDATE effect_lock SET owner_id = NULL`,
        "an operator's DELETE": root`DELETE FROM effect_lock`
      }
      for (const [name, end] of Object.entries(endings)) {
        yield* root`DELETE FROM effect_lock`
        const old = yield* locks.take("old", two)
        yield* Effect.asVoid<unknown, unknown, never>(end)
        assert.isFalse(yield* locks.tryRenew(old), `renewed after ${name}`)
        assert.strictEqual(yield* locks.releaseGrant(old), "NotHeld", `released after ${name}`)
        yield* locks.release("stays")
        assert.isTrue(tokenOf(yield* locks.take("new", one)) > tokenOf(old), `a smaller token after ${name}`)
        assert.isFalse(yield* locks.tryRenew(old), `renewed in the sharing after ${name}`)
        assert.deepStrictEqual(yield* locks.holders, ["new"], name)
      }
    }))

  it.live("prune keeps a row while parts are held, and tokens grow after it", () =>
    Effect.gen(function*() {
      const { locks, root } = yield* setUp(database)
      const old = yield* locks.take("old", one)
      assert.strictEqual(yield* on(root)(Sql.prune({ olderThan: "10 minutes" })), 0)
      yield* root.onDialectOrElse({
        sqlite: () => root`UPDATE effect_lock SET expires_at = 0`,
        orElse: () => root`UPDATE effect_lock SET expires_at = '2000-01-01'`
      })
      assert.strictEqual(yield* on(root)(Sql.prune({ olderThan: "10 minutes" })), 1)
      assert.isTrue(tokenOf(yield* locks.take("new", one)) > tokenOf(old))
      assert.isFalse(yield* locks.tryRenew(old))
    }))

  it.live("a statement that arrives twice, or again much later, takes and frees nothing more", () =>
    Effect.gen(function*() {
      const { locks, root } = yield* setUp(database)
      const changes: Array<Effect.Effect<unknown, unknown>> = []
      // The answer is that of the second: the first one's is lost.
      const doubled = yield* partsOn(intercepting(readingFirst(root), (text, send) => {
        if (isChange(text)) changes.push(send)
        return Effect.andThen(send, send)
      }))
      const stays = yield* locks.take("stays", one)
      const twice = yield* doubled.take("twice", one)
      assert.deepStrictEqual(yield* locks.holders, ["stays", "twice"])
      assert.isTrue(yield* doubled.tryRenew(twice))
      yield* doubled.releaseGrant(twice)
      for (const change of changes) {
        yield* change
        assert.deepStrictEqual(yield* locks.holders, ["stays"])
      }
      assert.isTrue(yield* locks.tryRenew(stays))
    }))

  it.live("a write that arrives after its caller has given up takes nothing", () =>
    Effect.gen(function*() {
      const { locks, root } = yield* setUp(database)
      for (const ownerId of ["of a free lock", "of a shared lock"]) {
        const late = yield* partsOn(overtaken(root, locks.release(ownerId, undefined, { part: one, unanswered: true })))
        assert.isFalse(yield* late.gets(ownerId, one), ownerId)
        yield* locks.take(`after ${ownerId}`, one)
      }
    }))

  it.live("an expired part is not renewed, and a renewal never shortens a part", () =>
    Effect.gen(function*() {
      const { locks, root } = yield* setUp(database)
      const later = yield* partsOn(withClockAhead(root))
      const [long, short] = [yield* locks.take("long", one, hours(5)), yield* locks.take("short", one)]
      assert.isTrue(yield* locks.tryRenew(long, instant))
      assert.deepStrictEqual([yield* later.tryRenew(long), yield* later.tryRenew(short)], [true, false])
    }))

  it.live("the lease of a part guards no transaction and shows no fencing token", () =>
    Effect.gen(function*() {
      const { locks, root } = yield* setUp(database)
      const lease = yield* Effect.provideService(Lock.withReadLock("k"), LockBackend, locks.backend)
      for (const guarded of [Sql.fenced(lease)(Effect.die("ran")), root.withTransaction(Sql.assertHeld(lease))]) {
        const failure = yield* Effect.flip(on(root)(Effect.asVoid(guarded)))
        assert.strictEqual(failure._tag, "Misconfigured")
        assert.match(failure.message, /a permit or a reader's lease can't guard a transaction/)
      }
      assert.strictEqual((yield* Effect.flip(Fence.of(lease)))._tag, "FenceUnavailable")
      // Nor with the token that an operator can read.
      const [holder] = yield* locks.backend.inspect({ key: "k", budget })
      assert.strictEqual(
        (yield* Effect.flip(on(root)(Sql.fenced({ key: "k", ...holder! })(Effect.void))))._tag,
        "LockLost"
      )
    }))
}

const contents = (database: Database) => {
  it.live("expired parts block no caller, however many there are and whatever the row's expiry", () =>
    Effect.gen(function*() {
      const { locks, root } = yield* setUp(database)
      for (const part of [two, undefined]) {
        const long = yield* locks.take("long", reader)
        yield* append(root, strangers(40, 1))
        assert.deepStrictEqual(yield* locks.holders, ["long"])
        yield* locks.releaseGrant(long)
        yield* locks.releaseGrant(yield* locks.take("next", part))
      }
    }))

  it.live("a refusal and list report the sums of permits", () =>
    Effect.gen(function*() {
      const { locks } = yield* setUp(database)
      yield* locks.take("a", of(2, 5))
      yield* locks.take("b", of(1, 10))
      const [listed] = yield* Stream.runCollect(locks.backend.list!(""))
      for (const reply of [listed!, refused(yield* locks.attempt("c")), refused(yield* locks.attempt("d", two))]) {
        assert.deepInclude(reply.holders[0], { ownerId: "%shared", metadata: { permits: "2 of 5, 1 of 10" } })
      }
    }))

  it.live(`the holder after the ${maxHolders}th is refused, with a warning, until one leaves`, () =>
    Effect.gen(function*() {
      const { locks, root } = yield* setUp(database)
      yield* locks.take("first", reader)
      yield* append(root, strangers(maxHolders - 2, 2 ** 52))
      const last = yield* locks.take("last", reader)
      const { lines } = yield* logged(Effect.repeat(Effect.map(locks.attempt("more", reader), refused), { times: 1 }))
      assert.lengthOf(lines, 1)
      assert.match(lines[0]!, /lock "k" has 500 holders, the most that a row of the lock table can store/)
      const again = yield* Effect.provide(locks.attempt("more", reader), Logger.layer([]))
      assert.match(refused(again).holders[0]?.metadata["full"] ?? "", /at most 500/)
      assert.lengthOf(yield* locks.holders, maxHolders)
      yield* locks.releaseGrant(last)
      yield* locks.take("more", reader)
    }))

  it.live("a damaged list fails with Protocol, admits no caller, and ends with the lock", () =>
    Effect.gen(function*() {
      const { locks, root } = yield* setUp(database)
      for (const damage of [append(root, "|é"), root`UPDATE effect_lock SET parts = ''`]) {
        yield* root`DELETE FROM effect_lock`
        yield* locks.take("a", one)
        yield* damage
        assert.strictEqual((yield* failureOf(locks.attempt("b", one))).reason._tag, "Protocol")
        assert.strictEqual((yield* failureOf(locks.holders)).reason._tag, "Protocol")
        assert.isFalse(yield* locks.gets("plain"))
        assert.lengthOf(yield* Stream.runCollect(locks.backend.list!("")), 1)
        yield* root`UPDATE effect_lock SET kept = '|é'`
        yield* (yield* partsOn(withClockAhead(root))).take("c", two)
      }
    }))

  it.live("a writer's reservation outlasts the last reader, until the writer is done or stops trying", () =>
    Effect.gen(function*() {
      const { locks, root } = yield* setUp(database)
      const kept = Effect.map(
        root<{ n: number }>`SELECT 1 AS n FROM effect_lock WHERE kept <> ''`,
        (rows) => rows.length
      )
      const first = yield* locks.take("first", reader, hours(5))
      yield* locks.waits("writer")
      // So that the machine's speed does not count: the clock stands still at the writer's try.
      const [row] = yield* root<{ kept: string | Uint8Array }>`SELECT kept FROM effect_lock`
      const until = Number(Buffer.from(row!.kept).toString().split(" ")[1])
      const at = (now: number) =>
        partsOn(
          intercepting(
            root,
            (_, send) => Effect.map(send, (rows) => Array.isArray(rows) ? rows.map((row) => ({ ...row, now })) : rows)
          )
        )
      const [soon, late] = [yield* at(until - 1), yield* at(until)]
      assert.isFalse(yield* soon.gets("second", reader))
      yield* locks.releaseGrant(first)
      assert.isFalse(yield* soon.gets("second", reader))
      yield* late.releaseGrant(yield* late.take("second", reader))
      assert.strictEqual(yield* kept, 1)
      yield* locks.releaseGrant(yield* locks.take("writer"))
      assert.strictEqual(yield* kept, 0)
    }))
}

/** How many statements wait for a row. */
const waitingIn = (root: SqlClient) =>
  Effect.map(
    root.onDialectOrElse({
      pg: () => root`SELECT 1 FROM pg_stat_activity WHERE wait_event_type = 'Lock' AND datname = current_database()`,
      orElse: () => root`SELECT 1 FROM information_schema.processlist WHERE info LIKE 'UPDATE%' AND db = DATABASE()`
    }),
    (rows) => rows.length
  )

/** Runs `inside` in a transaction that stays open until the returned effect commits it. */
const opened = (client: SqlClient, inside: Effect.Effect<unknown, unknown>) =>
  Effect.gen(function*() {
    const [begun, over] = [yield* Deferred.make<void>(), yield* Deferred.make<void>()]
    const steps = Effect.all([inside, Deferred.succeed(begun, undefined), Deferred.await(over)])
    const transaction = yield* Effect.forkScoped(client.withTransaction(steps))
    yield* Effect.raceFirst(Deferred.await(begun), Fiber.join(transaction))
    return Effect.andThen(Deferred.succeed(over, undefined), Fiber.join(transaction))
  })

const withRowLocks = (database: Database) => {
  it.live("of a renewal and a takeover that both wait for the row, exactly one succeeds", () =>
    Effect.gen(function*() {
      const { locks, open, root } = yield* setUp(database)
      const [user, other] = [yield* open, yield* open]
      if (database.name === "MariaDB") {
        for (const client of [root, other]) {
          yield* onEveryConnection(client, "SET SESSION innodb_snapshot_isolation = ON")
        }
      }
      const later = yield* partsOn(withClockAhead(other))
      for (const order of [[0, 1], [1, 0]]) {
        yield* root`DELETE FROM effect_lock`
        yield* locks.take("long", one, hours(5))
        const short = yield* locks.take("short", one)
        const both = [locks.tryRenew(short, hours(5)), later.gets("next", one)]
        const commit = yield* opened(user, user`UPDATE effect_lock SET metadata = 'locked'`)
        const fibers: Array<Fiber.Fiber<boolean, unknown>> = []
        for (const index of order) {
          fibers.push(yield* Effect.forkScoped(both[index]!))
          yield* until("it waits for the row", Effect.map(waitingIn(root), (count) => count === fibers.length))
        }
        yield* commit
        assert.sameMembers(yield* Effect.forEach(fibers, Fiber.join), [true, false])
      }
    }))

  it.live("no caller gets a part while a transaction that the previous holder guards is open", () =>
    Effect.gen(function*() {
      const { locks, open, root } = yield* setUp(database)
      const user = yield* open
      const writer = yield* locks.take("writer")
      const commit = yield* opened(user, on(user)(Sql.assertHeld({ key: "k", ...writer })))
      const later = yield* partsOn(withClockAhead(root))
      const { holders } = refused(yield* later.attempt("reader", reader))
      assert.match(holders[0]?.metadata["note"] ?? "", /a transaction that it guards is still open/)
      yield* commit
      yield* later.take("reader", reader)
    }))

  it.live("migrate only warns a user that may not add the columns, and plain locks keep working", () =>
    Effect.gen(function*() {
      const open = yield* database.database
      const [root, client] = [yield* open, yield* open]
      const dialect = dialectOf(root)!
      const grants = dialect === "pg"
        ? ["GRANT CREATE ON SCHEMA public TO starter", "GRANT SELECT, INSERT, UPDATE ON effect_lock TO starter"]
        : ["GRANT CREATE, SELECT, INSERT, UPDATE ON effect_lock TO starter"]
      const statements = [
        ...releases.find(([version]) => isEarly(version))![1].locks[dialect],
        `CREATE ${dialect === "pg" ? "ROLE" : "USER"} starter`
      ]
      for (const statement of [...statements, ...grants]) yield* root.unsafe(statement).unprepared
      if (dialect === "pg") yield* onEveryConnection(client, "SET ROLE starter")
      const starter = dialect === "pg" ? client : yield* as("starter", root)
      for (const migrate of [Sql.migrate(), starter.withTransaction(Sql.migrate())]) {
        const { lines, result } = yield* logged(on(starter)(migrate))
        assert.strictEqual(result._tag, "Success")
        assert.match(lines.join(), /lacks the columns for permits and readers.*run migrate as the table's owner/)
      }
      const locks = yield* partsOn(starter)
      yield* locks.releaseGrant(yield* locks.take("a"))
      assert.strictEqual((yield* failureOf(locks.attempt("b", one))).reason._tag, "Misconfigured")
      yield* on(root)(Sql.migrate())
      yield* locks.releaseGrant(yield* locks.take("b", one))
    }))
}

const inLine = (postgres: Database) => {
  const listen = { wakeUp: "listen" } as const

  it.live("a dead first waiter blocks the others only until its turn is over", () =>
    Effect.gen(function*() {
      const { locks, root } = yield* setUp(postgres, listen)
      yield* locks.take("holder", reader, hours(5))
      yield* locks.waits("dead")
      yield* locks.waits("dead too")
      yield* (yield* partsOn(withClockAhead(root))).take("later", reader)
      assert.deepStrictEqual(yield* root`SELECT queue FROM effect_lock`, [{ queue: "" }])
    }))

  it.live("a first waiter that tries again keeps its turn", () =>
    Effect.gen(function*() {
      const { locks, root } = yield* setUp(postgres, listen)
      yield* locks.take("holder", reader)
      const isPromised = root`SELECT 1 FROM effect_lock WHERE turn_until > '2000-01-01'`
      for (const part of [undefined, of(2, 2)]) {
        yield* locks.waits("first", part)
        yield* locks.waits("second", part)
        yield* root`UPDATE effect_lock SET turn_until = 'epoch'`
        yield* locks.waits("second", part)
        assert.lengthOf(yield* isPromised, 0, "the second keeps the turn of the first alive")
        yield* locks.waits("first", part)
        assert.lengthOf(yield* isPromised, 1)
        for (const ownerId of ["first", "second"]) yield* locks.release(ownerId, undefined, { part })
      }
    }))

  it.live("a release between a caller's read and its joining the queue is not missed", () =>
    Effect.gen(function*() {
      const { locks, open } = yield* setUp(postgres)
      const holder = yield* locks.take("holder", of(2, 2))
      const late = intercepting(
        yield* open,
        (text, send) => text.includes("queue || ") ? Effect.andThen(locks.releaseGrant(holder), send) : send
      )
      const next = yield* partsOn(late, listen)
      yield* next.waits("next", of(1, 2))
      yield* inTime("the waiter is woken", next.awaitTurn("next"))
    }))

  it.live("queued readers are woken when the writer ahead of them gives up", () =>
    Effect.gen(function*() {
      const { locks, root } = yield* setUp(postgres, listen)
      yield* locks.take("holder", reader)
      yield* locks.waits("writer")
      yield* root`UPDATE effect_lock SET turn_until = now() + interval '1 hour'`
      yield* locks.waits("next", reader)
      const awaitingTurn = yield* Effect.forkScoped(locks.awaitTurn("next"))
      yield* locks.release("writer")
      yield* inTime("the reader is woken", Fiber.join(awaitingTurn))
      yield* locks.take("next", reader)
    }))

  it.live("a caller in the queue and a caller that polls don't wait for each other", () =>
    Effect.gen(function*() {
      const { locks: polls, open } = yield* setUp(postgres)
      const listens = yield* partsOn(yield* open, listen)
      const holder = yield* polls.take("holder", of(2, 2))
      yield* polls.waits("polls", of(2, 2))
      yield* listens.waits("listens", of(1, 2))
      yield* polls.releaseGrant(holder)
      yield* listens.take("listens", of(1, 2))
    }))
}

/** A client of the same MySQL database for another user. */
const as = (username: string, root: SqlClient) =>
  Effect.flatMap(
    root<{ port: number; name: string }>`SELECT @@port AS port, DATABASE() AS name`,
    ([row]) => mysqlClient(Number(row!.port), { username, database: row!.name })
  )

const ofMysql = (database: Database) => {
  it.live("a session with autocommit off gets no part", () =>
    Effect.gen(function*() {
      const { locks, root } = yield* setUp(database)
      yield* onEveryConnection(root, "SET autocommit = 0")
      assert.match((yield* failureOf(locks.attempt("a", one))).message, /autocommit off/)
    }))
}

const everyDatabase = databases()
// The sample asks the servers only what SQLite can't answer.
const withEveryTest = sized({ whole: everyDatabase, sample: everyDatabase.slice(0, 1) })

for (const database of everyDatabase) {
  describe.skipIf(!database.isThere)(`parts in ${database.name}`, { concurrent: true }, () => {
    if (withEveryTest.includes(database)) {
      older(database)
      trust(database)
      contents(database)
    }
    if (database.name === "SQLite") return
    withRowLocks(database)
    if (database.name === "PostgreSQL") inLine(database)
    else ofMysql(database)
  })
}
