/** The child process that has the file of a `sqlite:` URL open. */
import { assert, describe, it } from "@effect/vitest"
import { Context, Effect, Exit, Fiber, Layer, Scope } from "effect"
import { Lock, LockBackend } from "effect-lock"
import * as FromUrl from "effect-lock/fromUrl"
import { SqlClient } from "effect/sql/SqlClient"
import * as fs from "node:fs"
import * as path from "node:path"
import * as SqliteChild from "../../../../src/backends/sql/sqliteChild/client.ts"
import { childrenOf, folder, isRunning, run, start } from "../../../support/commandLine.ts"
import { loadBetterSqlite } from "../../../support/secondSqlite.ts"
import { until } from "../../../support/until.ts"

const urlOf = (file: string): FromUrl.LockUrl => `sqlite://${file}?migrate=true&ttl=5m&operationTimeout=1m`

const newFile = Effect.map(folder, (folder) => path.join(folder, "app.db"))

const sqliteChildrenOf = (pid: number) => childrenOf(pid, /^effect-lock sqlite/)

/** The exit code of another process that tries the lock: 0 if it gets the lock, and 75 if the lock is held. */
const rival = (file: string, key: string) =>
  Effect.map(run(["run", "--try", key, "--", "true"], { env: { EFFECT_LOCK_URL: urlOf(file) } }), ({ code }) => code)

/** Starts a program that has `file`, `fs`, `open()` and its result `locks`. `held()` prints "held", and waits for input. */
const application = (file: string, code: string, flags: ReadonlyArray<string> = [], env = {}) =>
  start([
    process.execPath,
    "--conditions=effect-lock-source",
    "--input-type=module",
    ...flags,
    "--eval",
    `import { fromUrl } from "effect-lock/promises/fromUrl"
import * as fs from "node:fs"
const file = ${JSON.stringify(file)}
const open = () => fromUrl(${JSON.stringify(urlOf(file))}, { logger: { ...console, info() {} } })
const locks = open()
const held = () => (console.log("held"), new Promise((resolve) => process.stdin.once("data", resolve)))
${code}`
  ], { cwd: import.meta.dirname, env })

const holding = Effect.fnUntraced(function*(file: string, code: string) {
  const running = yield* application(file, code)
  yield* until("the program holds its lock", () => running.stdout().includes("held") || !isRunning(running.pid))
  assert.include(running.stdout(), "held", running.stderr())
  return running
})

const outputOf = Effect.fnUntraced(function*(...args: Parameters<typeof application>) {
  const running = yield* application(...args)
  assert.strictEqual(yield* running.ended, 0, running.stderr())
  return running.stdout().trim()
})

/** Builds a layer in this process, and returns a function that provides it. */
const locksIn = (file: string) =>
  Effect.map(
    Layer.build(FromUrl.layer(urlOf(file))),
    (context) => <A, E, R>(self: Effect.Effect<A, E, R>) =>
      Effect.provideService(self, LockBackend, Context.get(context, LockBackend))
  )

const lock = (key: string) => Lock.guard(Effect.void, key, { wait: 0, outageBudget: 0 })

describe("a sqlite: URL on the application's own file", () => {
  const intrusions = {
    "better-sqlite3 opens and closes the file": `new Database(file).exec("CREATE TABLE orders (id)").close()`,
    "the application copies the file": `for (const end of ["", "-wal", "-shm"]) fs.readFileSync(file + end)`
  }
  for (const [name, intrusion] of Object.entries(intrusions)) {
    it.live(`excludes other processes after ${name}`, () =>
      Effect.gen(function*() {
        const file = yield* newFile
        const holder = yield* holding(
          file,
          `${loadBetterSqlite}
await locks.withLock("first", async () => {
  ${intrusion}
  await held()
  await locks.withLock("second", held)
})`
        )
        // A rival that takes itself for the file's last user deletes the write-ahead log when it ends.
        assert.strictEqual(yield* rival(file, "first"), 75)
        holder.write("go\n")
        yield* until("the program holds both locks", () => holder.stdout() === "held\nheld\n")
        assert.strictEqual(yield* rival(file, "second"), 75)
      }))
  }

  it.live("never writes in the middle of the application's synchronous transaction", () =>
    Effect.gen(function*() {
      const code = `${loadBetterSqlite}
const database = new Database(file, { timeout: 0 })
database.exec("PRAGMA journal_mode = WAL; PRAGMA synchronous = OFF; CREATE TABLE orders (id)")
const count = database.prepare("SELECT count(*) FROM orders").pluck()
const add = database.transaction(() => database.prepare("INSERT INTO orders VALUES (?)").run(count.get()))
const turn = () => new Promise((resolve) => setImmediate(resolve))
let isLocking = true
const locking = (async () => {
  for (let round = 0; round < 20; round++) await locks.withLock("k" + round, turn)
  isLocking = false
})()
let added = 0
for (; isLocking; added++) await turn().then(add)
await locking
console.log(added > 0 && count.get() === added)`
      assert.strictEqual(yield* outputOf(yield* newFile, code), "true")
    }))
})

describe("a SQLite file that is deleted or replaced", () => {
  const refusal = /Misconfigured: the database file was deleted or replaced.* Restart this process/

  it.live("is refused, and closing it leaves the new file's holder alone", () =>
    Effect.gen(function*() {
      const file = yield* newFile
      const scope = yield* Scope.fork(yield* Effect.scope)
      const old = yield* Scope.provide(locksIn(file), scope)
      yield* old(lock("k"))
      for (const end of ["", "-wal", "-shm"]) fs.rmSync(file + end)
      assert.match((yield* Effect.flip(old(lock("k")))).message, refusal)
      assert.isFalse(fs.existsSync(file))

      yield* holding(file, `await locks.withLock("k", held)`)
      assert.match((yield* Effect.flip(old(lock("k")))).message, refusal)
      yield* Scope.close(scope, Exit.void)
      assert.strictEqual(yield* rival(file, "k"), 75)
      yield* (yield* locksIn(file))(lock("other"))
    }))

  it.live("stops its holder", () =>
    Effect.gen(function*() {
      const file = yield* newFile
      const work = Effect.andThen(Effect.sync(() => fs.rmSync(file)), Effect.never)
      const error = yield* Effect.flip((yield* locksIn(file))(Lock.guard(work, "k", { ttl: "3 seconds" })))
      assert.strictEqual(error._tag, "LockLost")
    }))

  it.live.skipIf(process.platform !== "linux")(
    "is refused by a new child too, until it is back",
    () =>
      Effect.gen(function*() {
        const file = yield* newFile
        const locks = yield* locksIn(file)
        yield* locks(lock("k"))
        const [child] = sqliteChildrenOf(process.pid)
        process.kill(child!, "SIGKILL")
        yield* until("the child is reaped", () => !fs.existsSync(`/proc/${child}`))
        fs.renameSync(file, `${file}.away`)
        yield* until(
          "the file is refused",
          Effect.flip(locks(lock("k"))),
          ({ message }) => refusal.test(message)
        )
        assert.isFalse(fs.existsSync(file))
        fs.renameSync(`${file}.away`, file)
        yield* locks(lock("other"))
      })
  )
})

describe.skipIf(process.platform !== "linux")("the SQLite child", () => {
  it.live("serves all files, and is reaped when the last one closes", () =>
    Effect.gen(function*() {
      const child = yield* Effect.scoped(Effect.gen(function*() {
        const staying = yield* locksIn(yield* newFile)
        const closed = yield* newFile
        yield* Effect.scoped(Effect.gen(function*() {
          yield* (yield* locksIn(closed))(lock("k"))
          assert.lengthOf(sqliteChildrenOf(process.pid), 1)
        }))
        assert.isFalse(fs.existsSync(`${closed}-wal`), "the last connection to a file removes its log")
        yield* staying(lock("k"))
        return sqliteChildrenOf(process.pid)[0]!
      }))
      assert.isFalse(fs.existsSync(`/proc/${child}`))
    }))

  it.live("is not left behind by an interrupted start", () =>
    Effect.gen(function*() {
      const file = yield* newFile
      const build = Effect.scoped(Layer.build(SqliteChild.layer(file, 0)))
      yield* Fiber.interrupt(yield* Effect.forkChild(build, { startImmediately: true }))
      yield* build
      assert.isEmpty(sqliteChildrenOf(process.pid))
    }))

  it.live("does not reopen the file of a client that is closed", () =>
    Effect.gen(function*() {
      yield* locksIn(yield* newFile)
      const file = yield* newFile
      const sql = yield* Effect.provide(SqlClient, SqliteChild.layer(file, 0))
      assert.propertyVal((yield* Effect.flip(sql`SELECT 1`)).reason.cause, "code", "CLIENT_CLOSED")
    }))

  for (const [fault, signal] of [["killed", "SIGKILL"], ["hung", "SIGSTOP"]] as const) {
    it.live(`is replaced once it is ${fault}, and the holder keeps its lock`, () =>
      Effect.gen(function*() {
        const file = yield* newFile
        const locks = yield* locksIn(file)
        const work = Effect.gen(function*() {
          const [child] = sqliteChildrenOf(process.pid)
          process.kill(child!, signal)
          yield* Lock.guard(Effect.void, "other", { outageBudget: "2 minutes" })
          assert.isFalse(isRunning(child!))
          assert.strictEqual(yield* rival(file, "k"), 75)
        })
        yield* locks(Lock.guard(work, "k"))
        assert.strictEqual(yield* rival(file, "k"), 0)
      }))
  }

  it.live("ends with a parent that is killed", () =>
    Effect.gen(function*() {
      const parent = yield* holding(yield* newFile, `await locks.withLock("k", held)`)
      const [child] = sqliteChildrenOf(parent.pid)
      assert.isDefined(child)
      parent.signal("SIGKILL")
      yield* until("the child ends", () => !isRunning(child))
    }))

  it.live("ignores a service manager's signals, so that its parent can release", () =>
    Effect.gen(function*() {
      const locks = yield* locksIn(yield* newFile)
      const [child] = sqliteChildrenOf(process.pid)
      for (const signal of ["SIGINT", "SIGTERM", "SIGHUP", "SIGQUIT", "SIGUSR2"]) process.kill(child!, signal)
      yield* locks(lock("k"))
      assert.deepStrictEqual(sqliteChildrenOf(process.pid), [child!])
    }))

  it.live("lets a program end without closing its locks, and loads none of its preloaded modules", () =>
    Effect.gen(function*() {
      const file = yield* newFile
      const preload = `${file}.cjs`
      fs.writeFileSync(preload, `require("node:fs").appendFileSync(${JSON.stringify(`${file}.loads`)}, "x")`)
      const code = `console.log(await locks.withLock("k", () => "ran"))`
      assert.strictEqual(yield* outputOf(file, code, ["--require", preload], { NODE_OPTIONS: `-r ${preload}` }), "ran")
      assert.strictEqual(fs.readFileSync(`${file}.loads`, "utf8"), "x")
    }))

  it.live("works where Node reports loaded modules to its parent, as under --watch", () =>
    Effect.gen(function*() {
      const code = `console.log(await locks.withLock("k", () => "ran"))`
      assert.strictEqual(yield* outputOf(yield* newFile, code, [], { WATCH_REPORT_DEPENDENCIES: "1" }), "ran")
    }))
})

describe("a process that may not start the SQLite child", () => {
  const attempt = `console.log(await locks.withLock("k", { outageBudget: 0 }, () => "ran").catch(String))`

  it.live("is told the flags that Node's permission model needs, and works with them", () =>
    Effect.gen(function*() {
      const file = yield* newFile
      const sandbox = ["--permission", "--allow-fs-read=*", "--allow-fs-write=*"]
      const advice = /Misconfigured: .* start node with (--\S+) and (--[\w-]+)$/m
      const [, ...flags] = advice.exec(yield* outputOf(file, attempt, sandbox))!
      for (const flag of flags) assert.match(yield* outputOf(file, attempt, [...sandbox, flag]), advice)
      assert.strictEqual(yield* outputOf(file, attempt, [...sandbox, ...flags]), "ran")
    }))

  it.live("is refused if its executable would run the application again", () =>
    Effect.gen(function*() {
      const code = `process.getBuiltinModule("node:sea").isSea = () => true\n${attempt}`
      assert.match(yield* outputOf(yield* newFile, code), /Misconfigured: .*a single executable can't start/)
    }))

  it.live("is told that its working directory was deleted, and works in another", () =>
    Effect.gen(function*() {
      const code = `fs.mkdirSync(file + ".cwd"); process.chdir(file + ".cwd"); fs.rmdirSync(file + ".cwd")
${attempt}
process.chdir("/")
console.log(await open().withLock("k", () => "ran"))`
      assert.match(yield* outputOf(yield* newFile, code), /Misconfigured: .*working directory was deleted.*\nran$/)
    }))
})
