/** `Job.list` reads many named jobs with a few requests. */
import { assert, describe, it } from "@effect/vitest"
import { Array as Arr, Deferred, Effect, Fiber, Logger, Option } from "effect"
import { Job, Lock, LockBackend, LockDefaults } from "effect-lock"
import { backendAt, patient } from "../support/backends/storeLocks.ts"
import { countingRelay } from "../support/servers/countingRelay.ts"
import { etcdServer } from "../support/servers/EtcdServer.ts"
import { hasPostgres, postgresServer } from "../support/servers/PostgresServer.ts"
import { isInstalled } from "../support/servers/ServerProcess.ts"

const keys = Arr.makeBy(100, (index) => `job "${String(index).padStart(2, "0")}", {é}\\`)

const etcdUrl = (...args: ReadonlyArray<string>) =>
  Effect.map(etcdServer(...args), ({ port }) => `etcd://127.0.0.1:${port}`)

const postgresUrl = Effect.map(
  postgresServer(),
  ({ port }) => `postgres://postgres@127.0.0.1:${port}/postgres?migrate=true`
)

/** Starts a job, and returns once its first run is at work. That run never ends. */
const startRun = Effect.fnUntraced(function*(key: string) {
  const isAtWork = yield* Deferred.make<void>()
  const work = Effect.andThen(Deferred.succeed(isAtWork, undefined), Effect.never)
  const job = yield* Effect.forkScoped(
    Job.schedule(work, key, Job.every("1 second"), { atMostFor: "1 hour", gracePeriod: 0 })
  )
  yield* Effect.raceFirst(Deferred.await(isAtWork), Fiber.join(job))
})

/** A word, and its pieces that appear in base64 at any of the three offsets. */
const textsOf = (word: string) => [word, ...[0, 1, 2].map((offset) => btoa(word.slice(offset, offset + 6)))]

const servers = [
  { name: "PostgreSQL", isMissing: !hasPostgres, start: postgresUrl, limit: 10 },
  { name: "etcd", isMissing: !isInstalled("etcd"), start: etcdUrl(), limit: 10 },
  {
    name: "etcd with 64 operations in a transaction",
    isMissing: !isInstalled("etcd"),
    start: etcdUrl("--max-txn-ops", "64"),
    limit: 30
  }
]

for (const { isMissing, limit, name, start } of servers) {
  describe.skipIf(isMissing)(name, () => {
    it.live(`lists 100 jobs in at most ${limit} round trips, as single reads do, and reads no other key`, () =>
      Effect.gen(function*() {
        const url = yield* start
        const [running, paused] = [keys.filter((_, index) => index % 10 === 3), keys[13]!]
        yield* Effect.gen(function*() {
          yield* Lock.withLock("job of a stranger")
          yield* Effect.forEach(running.filter((key) => key !== paused), startRun, { concurrency: "unbounded" })
          yield* Effect.scoped(startRun(paused))
          yield* Job.pause(paused, "1 hour")
        }).pipe(Effect.provideService(LockBackend, yield* backendAt(url)))

        const relay = yield* countingRelay(url)
        const backend = yield* backendAt(relay.url)
        const list = (keys: ReadonlyArray<string>, through = backend) =>
          Effect.map(
            Effect.provideService(Job.list({ keys }), LockBackend, through),
            Arr.map(({ health, key, running }) => [key, health, Option.getOrNull(running)?.ownerId])
          )
        yield* list([paused])
        relay.forget()
        const listed = yield* list(keys)
        assert.isAtMost(relay.traffic.roundTrips, limit)
        for (const text of textsOf("stranger")) assert.notInclude(relay.traffic.reply, text)
        assert.deepStrictEqual(
          listed.map(([key, health]) => [key, health]),
          keys.map((key) => [key, key === paused ? "paused" : running.includes(key) ? "ok" : "missing"])
        )

        // A wrapper's own `inspect` is not bypassed.
        const inspected = new Set<string>()
        const wrapper = yield* LockBackend.make({
          ...backend,
          inspect: (request) => (inspected.add(request.key), backend.inspect(request))
        })
        assert.deepStrictEqual(yield* list(running, wrapper), listed.filter(([key]) => running.includes(key!)))
        assert.includeMembers([...inspected], running)
      }).pipe(Effect.scoped, Effect.provideService(LockDefaults, patient), Effect.provide(Logger.layer([]))))
  })
}
