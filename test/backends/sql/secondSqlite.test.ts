/**
 * The warning about a second copy of SQLite. The tests do what such a copy does to the `-shm` file: they open it, or
 * delete it as the copy's last connection does when it closes.
 */
import { assert, describe, it, vi } from "@effect/vitest"
import { Effect, type Scope } from "effect"
import { Lock, LockBackend } from "effect-lock"
import * as FromUrl from "effect-lock/fromUrl"
import * as Sql from "effect-lock/layers/Sql"
import * as fs from "node:fs"
import { DatabaseSync } from "node:sqlite"
import { freshDirectory } from "../../support/backends/diskLocks.ts"
import { on, sqliteClient } from "../../support/backends/sqlClients.ts"
import { logged } from "../../support/logged.ts"

const opened = (file: string) =>
  Effect.acquireRelease(Effect.sync(() => fs.openSync(file, "r")), (fd) => Effect.sync(() => fs.closeSync(fd)))

const openIndex = (file: string) => opened(`${file}-shm`)

const deleteIndex = (file: string) => Effect.sync(() => fs.rmSync(`${file}-shm`))

/** Runs `program` on a new file, and returns its warnings about a second library. */
const warningsOf = Effect.fnUntraced(
  function*(program: (file: string) => Effect.Effect<unknown, unknown, Scope.Scope>) {
    const { lines, result } = yield* logged(Effect.scoped(program(`${yield* freshDirectory}.db`)))
    yield* Effect.fromResult(result)
    return lines.filter((line) => line.includes("another SQLite library"))
  }
)

const withLocks = (file: string, query = "") => Effect.provide(FromUrl.layer(`sqlite://${file}?migrate=true${query}`))

const lock = Lock.guard(Effect.void, "k")

const request = Lock.inspect("k")

/** A client of the application's own, on a file that has a lock table. */
const migratedClient = (file: string) => Effect.tap(sqliteClient(file), (client) => on(client)(Sql.migrate()))

describe.skipIf(process.platform === "win32")("a second SQLite library on the locks' file", () => {
  it.live("gets one warning that names the file, whether it stays open or has closed", () =>
    Effect.gen(function*() {
      for (const use of [openIndex, deleteIndex]) {
        const warnings = yield* warningsOf((file) => withLocks(file)(Effect.andThen(Lock.guard(use(file), "k"), lock)))
        assert.lengthOf(warnings, 1)
        assert.match(warnings[0]!, /lock table effect_lock, \/.*\.db\. That can lose your commits/)
      }
    }))

  it.live("is found while the layer is open, if it arrives after many requests", () =>
    Effect.gen(function*() {
      const requests = Effect.replicateEffect(request, 20)
      const program = (file: string) =>
        withLocks(file)(Effect.all([requests, Effect.scoped(Effect.andThen(openIndex(file), requests))]))
      assert.lengthOf(yield* warningsOf(program), 1)
    }))

  it.live("is found when the layer closes, if it arrives after the last request", () =>
    Effect.gen(function*() {
      assert.lengthOf(yield* warningsOf((file) => withLocks(file)(Effect.andThen(lock, openIndex(file)))), 1)
    }))

  it.live("is found if it opens and closes the file before the first request of a layer on your own client", () =>
    Effect.gen(function*() {
      const program = Effect.fnUntraced(function*(file: string) {
        const backend = yield* on(yield* migratedClient(file))(Sql.make())
        yield* deleteIndex(file)
        yield* Effect.provideService(request, LockBackend, backend)
      })
      assert.lengthOf(yield* warningsOf(program), 1)
    }))

  it.live("is found by a request that fails", () =>
    Effect.gen(function*() {
      const program = Effect.fnUntraced(function*(file: string) {
        const backend = yield* on(yield* migratedClient(file))(Sql.make({ table: "missing" }))
        const failure = Effect.flip(Effect.provideService(request, LockBackend, backend))
        yield* Effect.scoped(Effect.andThen(openIndex(file), failure))
      })
      assert.lengthOf(yield* warningsOf(program), 1)
    }))

  it.live("is found by its closing, if the locks' own descriptors are beyond those that are checked", () =>
    Effect.gen(function*() {
      const program = Effect.fnUntraced(function*(file: string) {
        const placeholder = fs.openSync(import.meta.filename, "r")
        yield* Effect.replicateEffect(opened(import.meta.filename), 256)
        yield* withLocks(file)(Effect.gen(function*() {
          yield* request
          fs.closeSync(placeholder)
          yield* Effect.scoped(Effect.andThen(openIndex(file), request))
          yield* deleteIndex(file)
        }))
      })
      assert.lengthOf(yield* warningsOf(program), 1)
    }))

  it.live("gets a warning for each lock table, because each must be copied", () =>
    Effect.gen(function*() {
      const program = (file: string) =>
        withLocks(file)(Lock.guard(withLocks(file, "&table=jobs")(Lock.guard(openIndex(file), "k")), "k"))
      const copied = (yield* warningsOf(program)).map((line) => /\.dump (\w+)/.exec(line)?.[1])
      assert.sameMembers(copied, ["effect_lock", "jobs"])
    }))
})

describe("a SQLite file that is safe", () => {
  const write = (file: string) =>
    Effect.acquireRelease(Effect.sync(() => new DatabaseSync(file)), (database) => Effect.sync(() => database.close()))
      .pipe(Effect.map((database) => database.exec("PRAGMA journal_mode = WAL; CREATE TABLE orders (id)")))

  const programs: Readonly<Record<string, Parameters<typeof warningsOf>[0]>> = {
    "another connection of node:sqlite": (file) => withLocks(file)(Lock.guard(write(file), "k")),
    "a second library on another file": (file) =>
      withLocks(file)(Lock.guard(Effect.andThen(write(`${file}2`), openIndex(`${file}2`)), "k")),
    "the deletion of the whole database": (file) =>
      withLocks(file)(Effect.map(lock, () => ["", "-wal", "-shm"].forEach((suffix) => fs.rmSync(file + suffix)))),
    "a client of your own that leaves WAL mode, and enters it again": Effect.fnUntraced(function*(file) {
      const client = yield* migratedClient(file)
      const inspect = Effect.provideService(request, LockBackend, yield* on(client)(Sql.make()))
      for (const mode of ["WAL", "DELETE", "WAL"]) {
        yield* Effect.andThen(client.unsafe(`PRAGMA journal_mode = ${mode}`), inspect)
      }
    }),
    "a database in memory": () =>
      Effect.flatMap(migratedClient(":memory:"), (client) => on(client)(Effect.provide(lock, Sql.layer())))
  }
  for (const [name, program] of Object.entries(programs)) {
    it.live.skipIf(process.platform === "win32")(
      `gets no warning for ${name}`,
      () => Effect.map(warningsOf(program), assert.isEmpty)
    )
  }
})

it.live("on Deno, the locks' SQLite file is not checked, because that would prompt for a permission", () =>
  Effect.gen(function*() {
    const program = Effect.fnUntraced(function*(file: string) {
      const client = yield* migratedClient(file)
      yield* openIndex(file)
      yield* Effect.acquireRelease(Effect.sync(() => vi.stubGlobal("Deno", {})), () => Effect.sync(vi.unstubAllGlobals))
      yield* on(client)(Effect.provide(lock, Sql.layer()))
    })
    assert.isEmpty(yield* warningsOf(program))
  }))
