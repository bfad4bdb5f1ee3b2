/** Settings of a client that would put its locks elsewhere than those of other processes. Each advised step works. */
import { NodeRedis } from "@effect/platform-node"
import type { MysqlClient } from "@effect/sql-mysql2"
import { PgClient } from "@effect/sql-pg"
import { assert, describe, it, vi } from "@effect/vitest"
import { Effect, Layer, Redacted } from "effect"
import { Lock, type LockBackend, LockDefaults } from "effect-lock"
import * as FromUrl from "effect-lock/fromUrl"
import * as EffectRedisLock from "effect-lock/layers/EffectRedis"
import * as MongoDbLock from "effect-lock/layers/MongoDb"
import * as RedisLock from "effect-lock/layers/Redis"
import * as RedlockLock from "effect-lock/layers/Redlock"
import * as SqlLock from "effect-lock/layers/Sql"
import { Redis } from "ioredis"
import { MongoClient } from "mongodb"
import fs from "node:fs"
import { checkLocation } from "../../src/backends/sql/pool/clientSettings.ts"
import { on, sqliteClient } from "../support/backends/sqlClients.ts"
import { patient } from "../support/backends/storeLocks.ts"
import { folder } from "../support/commandLine.ts"
import { closedPort } from "../support/servers/closedPort.ts"
import { oncePerFile } from "../support/servers/oncePerFile.ts"
import { hasPostgres, postgresServer } from "../support/servers/PostgresServer.ts"
import { redisServer } from "../support/servers/RedisServer.ts"
import { isInstalled } from "../support/servers/ServerProcess.ts"
import { withVariables } from "../support/servers/variables.ts"

type Locks = Layer.Layer<LockBackend, { readonly message: string }>

/** The error with which a layer fails to build, or `""`. */
const refusalOf = (layer: Locks) =>
  Effect.match(Effect.scoped(Layer.build(layer)), { onSuccess: () => "", onFailure: ({ message }) => message })

const at = (url: string): Locks => FromUrl.layer(Redacted.make(url))

/** Whether `rival` sees the lock that `holder` holds. */
const excludes = (holder: Locks, rival: Locks) =>
  Effect.provide(Lock.inspect("k"), rival, { local: true }).pipe(
    Lock.guard("k"),
    Effect.provide(holder),
    Effect.provideService(LockDefaults, patient),
    Effect.map((holders) => holders.length === 1)
  )

const ioredis = (url: string) =>
  Effect.acquireRelease(
    Effect.sync(() => new Redis(url, { lazyConnect: true })),
    (client) => Effect.sync(() => client.disconnect())
  )

const hasRedis = isInstalled("redis-server")

const postgres = oncePerFile(Effect.map(postgresServer(), ({ port }) => `postgres://postgres@127.0.0.1:${port}`))

const onPgClient = (url: string, options?: SqlLock.Options): Locks =>
  Layer.provide(SqlLock.layer({ migrate: true, ...options }), PgClient.layer({ url: Redacted.make(url) }))

describe("a client whose URL has one of our options", () => {
  it.live.skipIf(!hasRedis)("is refused on Redis, until the layer names the namespace", () =>
    Effect.gen(function*() {
      const { url } = yield* redisServer()
      const client = yield* ioredis(`${url}?namespace=shop`)
      const layers: ReadonlyArray<(options: { readonly namespace?: string }) => Locks> = [
        (options) => RedisLock.layer({ client, ...options }),
        (options) => RedlockLock.layer({ nodes: [{ client }], ...options }),
        (options) => Layer.provide(EffectRedisLock.layer(options), NodeRedis.layer({ url: `${url}?namespace=shop` }))
      ]
      for (const layerOf of layers) {
        assert.match(yield* refusalOf(layerOf({})), /Misconfigured: .*the option namespace.*pass namespace: ""/)
        assert.isEmpty(yield* refusalOf(layerOf({ namespace: "" })))
      }
      assert.isTrue(yield* excludes(at(url), RedisLock.layer({ client, namespace: "" })))
      assert.isTrue(yield* excludes(at(`${url}?namespace=shop`), RedisLock.layer({ client, namespace: "shop" })))
      const sharing = yield* ioredis(`${url}?alsoLock=mutex:*`)
      assert.match(yield* refusalOf(RedisLock.layer({ client: sharing })), /alsoLock.*Pass it to the layer too/)
      assert.isEmpty(yield* refusalOf(RedisLock.layer({ client: sharing, alsoLock: "mutex:*" })))
    }))

  it.live.skipIf(!hasPostgres)(
    "is refused on PostgreSQL, also by migrate, until the option is named",
    () =>
      Effect.gen(function*() {
        const url = `${yield* postgres}/postgres`
        assert.include(yield* refusalOf(onPgClient(`${url}?namespace=shop`)), "pass namespace: \"\"")
        assert.include(yield* refusalOf(onPgClient(`${url}?table=ours`)), "pass table: \"effect_lock\"")
        const migration = Effect.provide(SqlLock.migrate(), PgClient.layer({ url: Redacted.make(`${url}?table=ours`) }))
        assert.include((yield* Effect.flip(migration)).message, "pass table: \"effect_lock\"")
        const kept = onPgClient(`${url}?namespace=shop&table=ours`, { namespace: "", table: "effect_lock" })
        assert.isTrue(yield* excludes(kept, at(url)))
        assert.isEmpty(yield* refusalOf(onPgClient(`${url}?namespace=&table=effect_lock`)))
      })
  )

  it.effect("is refused on MySQL, wherever the client has its URL", () =>
    Effect.gen(function*() {
      const uri = "mysql://host/app?namespace=shop"
      const configs: ReadonlyArray<MysqlClient.MysqlClientConfig> = [
        { url: Redacted.make(uri) },
        { poolConfig: { uri } }
      ]
      for (const config of configs) {
        const { detail } = yield* Effect.flip(checkLocation({ config } as never, { namespace: undefined }))
        assert.include(detail, "the option namespace")
      }
    }))
})

describe.skipIf(!hasPostgres)("a PostgreSQL URL without a database", () => {
  it.live("is refused beside another PGDATABASE, and the advised variable keeps its locks", () =>
    Effect.gen(function*() {
      const url = yield* postgres
      yield* withVariables({ PGDATABASE: "shop" })
      for (const layerOf of [at, onPgClient]) {
        assert.match(
          yield* refusalOf(layerOf(url)),
          /names no database.*PGDATABASE.* EFFECT_LOCK_ACCEPT_SPELLING=database/
        )
        for (const end of ["/postgres", "?dbname=postgres"]) assert.isEmpty(yield* refusalOf(layerOf(url + end)))
      }
      yield* withVariables({ EFFECT_LOCK_ACCEPT_SPELLING: "database" })
      assert.isTrue(yield* excludes(onPgClient(url), at(`${url}/postgres`)))
    }))

  it.live("is accepted if PGDATABASE is unset, or is the user's name", () =>
    Effect.gen(function*() {
      for (const PGDATABASE of [undefined, "postgres"]) {
        yield* withVariables({ PGDATABASE })
        for (const layerOf of [at, onPgClient]) assert.isEmpty(yield* refusalOf(layerOf(yield* postgres)))
      }
    }))
})

it.live("a MongoDB layer that would fall back to the database test is refused, until it names one", () =>
  Effect.gen(function*() {
    const url = `mongodb://127.0.0.1:${yield* closedPort}`
    const client = new MongoClient(url)
    for (const options of [{ url }, { url: `${url}/?appName=test` }, { url: "mongodb://test" }, { client }]) {
      assert.match(yield* refusalOf(MongoDbLock.layer(options)), /Misconfigured: .*pass database: "test"/)
      assert.isEmpty(yield* refusalOf(MongoDbLock.layer({ ...options, database: "test" })))
    }
    for (const options of [{ url: `${url}/test?appName=shop` }, { client: new MongoClient(`${url}/shop`) }]) {
      assert.isEmpty(yield* refusalOf(MongoDbLock.layer(options)))
    }
  }))

it.live("a Sentinel client without failoverDetector is refused, and the advised duplicate is accepted", () =>
  Effect.gen(function*() {
    const sentinels = [{ host: "127.0.0.1", port: yield* closedPort }]
    const client = new Redis({ sentinels, name: "main", lazyConnect: true })
    assert.include(yield* refusalOf(RedisLock.layer({ client })), "client.duplicate({ failoverDetector: true })")
    assert.isEmpty(yield* refusalOf(RedisLock.layer({ client: client.duplicate({ failoverDetector: true }) })))
  }))

it.live("SQLite on a network file system is refused, by its URL before the file is opened", () =>
  Effect.gen(function*() {
    const share = fs.realpathSync(yield* folder)
    const client = yield* sqliteClient(`${share}/app.db`)
    const inMemory = yield* sqliteClient(":memory:")
    const { readFileSync } = fs
    const mountInfo = `100 1 0:60 / ${share} rw - nfs4 server:/share rw\n`
    const read = (file: string, encoding: "utf8") =>
      file === "/proc/self/mountinfo" ? mountInfo : readFileSync(file, encoding)
    yield* Effect.acquireRelease(
      Effect.sync(() => vi.spyOn(fs, "readFileSync").mockImplementation(read as never)),
      (spy) => Effect.sync(() => spy.mockRestore())
    )
    const refusal = /network file system \(nfs4\).* EFFECT_LOCK_ACCEPT_SPELLING=database/
    assert.match(yield* refusalOf(at(`sqlite://${share}/locks.db`)), refusal)
    assert.isFalse(fs.existsSync(`${share}/locks.db`))
    assert.match((yield* Effect.flip(on(client)(SqlLock.make()))).message, refusal)
    yield* on(inMemory)(SqlLock.make())
  }))
