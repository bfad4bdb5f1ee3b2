/**
 * Redis and SQL replace a job's record with one request. Each test has a history in which that request could
 * repeat or lose a tick. A wrapper stands for an instance that breaks and takes the record's lock, as the latest release
 * does.
 */
import { assert, describe, it } from "@effect/vitest"
import { Clock, Context, Duration, Effect, Layer, Logger, Option, Schedule, type Scope } from "effect"
import { Job, LockBackend } from "effect-lock"
import * as FromClient from "effect-lock/fromClient"
import * as RedisLock from "effect-lock/layers/Redis"
import * as Sql from "effect-lock/layers/Sql"
import { Pool, type PoolConfig } from "pg"
import {
  type ReplaceHolder,
  type ReplaceRequest,
  replacerOf,
  setReplacer
} from "../../src/internal/common/contract/replaceHolder.ts"
import { recordKeyOf } from "../../src/internal/job/storage/format.ts"
import { isInstalled } from "../support/backends/redisLocks.ts"
import { locksOn, on, type Open } from "../support/backends/sqlClients.ts"
import { mysqlDatabase, mysqls, postgresDatabase, sqliteDatabase } from "../support/backends/sqlDatabases.ts"
import { immediately } from "../support/immediately.ts"
import { countingRelay } from "../support/servers/countingRelay.ts"
import { hasPostgres } from "../support/servers/PostgresServer.ts"
import { redisServer } from "../support/servers/RedisServer.ts"
import { unreachable } from "../support/stubBackend.ts"
import { until } from "../support/until.ts"
import { clockFrom } from "../support/wrongClocks.ts"

type Backend = LockBackend["Service"]

const key = recordKeyOf("k")
const budget = Duration.seconds(5)
const connect = (url: string) => Effect.orDie(RedisLock.make({ url, acceptEviction: true }))
const postgres = Effect.tap(Effect.flatten(postgresDatabase()), (root) => on(root)(Sql.migrate()))
const onPool = Effect.gen(function*() {
  const root = yield* postgres
  const [address] = yield* root<PoolConfig>`SELECT current_database() AS database, inet_server_port() AS port`
  const pool = new Pool({ ...address, host: "127.0.0.1", user: "postgres" })
  return Context.get(yield* Layer.build(FromClient.layer(pool)), LockBackend)
})
const onNew = Effect.fnUntraced(function*(database: Effect.Effect<Open, unknown, Scope.Scope>) {
  const root = yield* Effect.flatten(database)
  yield* on(root)(Sql.migrate())
  return yield* locksOn(root)
})
const servers: ReadonlyArray<readonly [string, boolean, Effect.Effect<Backend, unknown, Scope.Scope>]> = [
  ["Redis", isInstalled("redis-server"), Effect.flatMap(redisServer(), ({ url }) => connect(url))],
  ["PostgreSQL", hasPostgres, onNew(postgresDatabase())],
  ["a pg Pool", hasPostgres, onPool],
  ...mysqls.map((mysql) => [mysql.name, mysql.isThere, onNew(mysqlDatabase(mysql))] as const),
  ["SQLite", true, onNew(sqliteDatabase)]
]
const inThreeSteps = (real: Backend) => LockBackend.make({ ...real, break: (request) => real.break!(request) })
const recordIn = (backend: Backend) => Effect.map(backend.inspect({ key, budget }), ([holder]) => holder)

/** A backend whose atomic writes go through `send`. */
const through = (real: Backend, send: ReplaceHolder) =>
  Effect.tap(
    LockBackend.make({ ...real, tryAcquire: (request) => real.tryAcquire(request) }),
    (service) => Effect.sync(() => setReplacer(service, send))
  )

/** Runs an instance of a nightly job from this time in November, until the record is in `state`. Counts its runs. */
const runsUntil = Effect.fnUntraced(
  function*(backend: Backend, time: string, state: string, options?: Partial<Job.JobOptions>) {
    let runs = 0
    const nightly = Schedule.cron("0 2 * * *", "UTC")
    yield* Job.schedule(Effect.sync(() => runs++), "k", nightly, { atMostFor: 9000, catchUp: "6 hours", ...options })
      .pipe(
        Effect.provideService(LockBackend, backend),
        Effect.provideService(Clock.Clock, yield* clockFrom(Date.parse(`2026-11-${time}Z`))),
        Effect.provide(Logger.layer([])),
        Effect.forkScoped(immediately)
      )
    yield* until(
      `the record is "${state}"`,
      Effect.map(Effect.orDie(recordIn(backend)), (holder) => holder?.ownerId.startsWith(`closed:${state}`) === true)
    )
    return runs
  },
  Effect.scoped
)

const doneOn = (day: number) => `done-${Date.parse(`2026-11-${day}T02:00Z`).toString(36)}`

describe.skipIf(!isInstalled("redis-server"))("a job on Redis", () => {
  it.live("takes one request for a run's start and one for its end", () =>
    Effect.gen(function*() {
      const { forget, traffic, url } = yield* countingRelay((yield* redisServer()).url)
      const backend = yield* connect(url)
      yield* runsUntil(backend, "20T12:00", "since")
      forget()
      assert.strictEqual(yield* runsUntil(backend, "21T03:00", doneOn(21)), 1)
      // Only a write names the token counter. A script's first use takes a second request, which has no `evalsha`.
      const writes = traffic.request.split(/^\*\d+\r\n/m).filter((command) => command.includes(`{${key}}:f`))
      assert.lengthOf(new Set(writes.map((command) => command.slice(command.indexOf(key)))), 2)
    }))
})

for (const [name, isThere, server] of servers) {
  describe.skipIf(!isThere)(`a job's record on ${name}`, { concurrent: true }, () => {
    it.live("is the same whether one request or three have written it, and each way replaces the other's", () =>
      Effect.gen(function*() {
        const atomic = yield* server
        const stepwise = yield* inThreeSteps(atomic)
        assert.isUndefined(replacerOf(stepwise))
        yield* runsUntil(stepwise, "20T12:00", "since")
        let lastToken = 0n
        for (const [day, backend] of [[21, atomic], [22, stepwise], [23, atomic]] as const) {
          assert.strictEqual(yield* runsUntil(backend, `${day}T03:00`, doneOn(day)), 1)
          const { fencingToken, metadata, remaining } = (yield* recordIn(atomic))!
          const days = Math.round(Duration.toDays(Option.getOrThrow(remaining)))
          assert.deepStrictEqual({ days, metadata }, { days: 29, metadata: { job: "k" } })
          assert.isTrue(Option.getOrThrow(fencingToken) > lastToken)
          lastToken = Option.getOrThrow(fencingToken)
        }
      }))

    it.live("is not set back by a delayed start, even while another instance has removed it", () =>
      Effect.gen(function*() {
        const real = yield* server
        const replace = replacerOf(real)!
        const sent: Array<ReplaceRequest> = []
        yield* runsUntil(real, "20T12:00", "since")
        yield* runsUntil(yield* through(real, (request) => (sent.push(request), replace(request))), "21T03:00", "done")
        const [start, end] = sent
        const { ownerId } = (yield* recordIn(real))!
        assert.deepStrictEqual([(yield* replace(start!))._tag, (yield* replace(end!))._tag], ["Held", "Acquired"])
        assert.strictEqual((yield* recordIn(real))?.ownerId, ownerId)
        yield* real.break!({ key, ownerId, now: true, budget })
        assert.strictEqual((yield* replace(start!))._tag, "Held")
        assert.isUndefined(yield* recordIn(real))
      }))

    it.live("is replaced by only one of the rivals that have read it", () =>
      Effect.gen(function*() {
        const real = yield* server
        yield* runsUntil(real, "20T12:00", "since")
        const request = { key, budget, replaces: (yield* recordIn(real))!.ownerId, ttl: Duration.days(1), metadata: {} }
        const ids = ["a", "b", "c", "d"]
        const replace = (ownerId: string) => replacerOf(real)!({ ...request, ownerId })
        const replies = yield* Effect.forEach(ids, replace, { concurrency: "unbounded" })
        const winners = ids.filter((_, index) => replies[index]!._tag === "Acquired").map((id) => `closed:${id}`)
        assert.deepStrictEqual(winners, [(yield* recordIn(real))?.ownerId])
      }))

    // With `ifCrashed: "skip"`, an instance that takes its own start for another's drops the tick.
    const losses: Record<string, (replace: ReplaceHolder) => ReplaceHolder> = {
      "its start's reply is lost": (replace) => {
        let calls = 0
        return (request) => Effect.tap(replace(request), () => ++calls === 1 ? unreachable("acquire") : Effect.void)
      },
      "its start arrives just before the retry": (replace) => {
        const sent: Array<ReplaceRequest> = []
        return (request) =>
          sent.push(request) === 1 ? unreachable("acquire") : Effect.andThen(replace(sent[0]!), replace(request))
      },
      "its start is stored, but every reply is lost until the instance gives up": (replace) => {
        let first: string | undefined
        return (request) =>
          Effect.tap(
            replace(request),
            () => (first ??= request.ownerId) === request.ownerId ? unreachable("acquire") : Effect.void
          )
      }
    }
    it.live.each(Object.keys(losses))("lets a tick run once if %s", (name) =>
      Effect.gen(function*() {
        const real = yield* server
        yield* runsUntil(real, "20T12:00", "since")
        const lossy = yield* through(real, losses[name]!(replacerOf(real)!))
        assert.strictEqual(yield* runsUntil(lossy, "21T03:00", "done", { ifCrashed: "skip", outageBudget: 1000 }), 1)
      }))
  })
}
