/**
 * What a job's record can be trusted for on a real server: over a failover, a dead connection, and without rights. Days
 * pass by setting the instances' clocks.
 */
import { assert, describe, it } from "@effect/vitest"
import { Clock, Effect, Logger, Schedule } from "effect"
import { Job, Lock, LockBackend } from "effect-lock"
import * as RedisLock from "effect-lock/layers/Redis"
import { isInstalled, start, visitor } from "../support/backends/redisLocks.ts"
import { immediately } from "../support/immediately.ts"
import { redisPair } from "../support/servers/RedisPair.ts"
import { relay } from "../support/servers/relay.ts"
import { until } from "../support/until.ts"
import { clockFrom } from "../support/wrongClocks.ts"

const nightly = Schedule.cron("0 2 * * *", "UTC")
const recordKey = "effect-lock/tick/8254c329a92850f6d539dd376f4816ee"

/** An instance of the job "k" that starts at this time in November, and lasts as long as the scope. */
const instance = Effect.fn(
  function*(url: string, time: string, options: Partial<Job.JobOptions>, work?: Effect.Effect<void>) {
    const observed = { runs: 0, polls: 0, lines: [] as Array<string> }
    const real = yield* Effect.orDie(RedisLock.make({ url, acceptEviction: true }))
    const service = yield* LockBackend.make({
      ...real,
      inspect: (request) =>
        Effect.tap(real.inspect(request), () => Effect.sync(() => request.key === "k" && observed.polls++))
    })
    const clock = yield* clockFrom(Date.parse(`2026-11-${time}Z`))
    const counted = Effect.andThen(work ?? Effect.void, Effect.sync(() => observed.runs++))
    yield* Job.schedule(counted, "k", nightly, { atMostFor: "1 minute", ...options }).pipe(
      Effect.provideService(LockBackend, service),
      Effect.provideService(Clock.Clock, clock),
      Effect.provide(Logger.layer([Logger.make(({ message }) => void observed.lines.push(String(message)))])),
      Effect.forkScoped(immediately)
    )
    return observed
  }
)

/** How often an instance runs the job at its start. It polls a second time only when it has done so. */
const runsAt = (url: string, time: string, catchUp: Job.JobOptions["catchUp"] = "6 hours") =>
  Effect.scoped(Effect.gen(function*() {
    const observed = yield* instance(url, time, { catchUp })
    yield* until("the instance inspects the lock again", () => observed.polls >= 2)
    return observed.runs
  }))

const ownerOf = (url: string, key: string) =>
  Effect.map(Lock.inspect(key), ([holder]) => holder?.ownerId ?? "").pipe(
    Effect.provide(RedisLock.layer({ url, acceptEviction: true }))
  )

/** As if the cooldown were over. */
const open = (url: string) =>
  Effect.flatMap(ownerOf(url, "k"), (ownerId) => Lock.break("k", ownerId, { now: true })).pipe(
    Effect.provide(RedisLock.layer({ url, acceptEviction: true }))
  )

describe.skipIf(!isInstalled("redis-server"))("a job on Redis", { concurrent: true }, () => {
  it.live("no tick is repeated after a failover that loses nothing", () =>
    Effect.gen(function*() {
      const pair = yield* redisPair()
      assert.strictEqual(yield* runsAt(pair.master().url, "20T12:00"), 0)
      assert.strictEqual(yield* runsAt(pair.master().url, "21T03:00"), 1)
      yield* pair.switchOver
      yield* open(pair.master().url)
      assert.strictEqual(yield* runsAt(pair.master().url, "21T04:00"), 0)
    }))

  it.live("a tick whose record a failover lost is repeated, but only with catchUp", () =>
    Effect.gen(function*() {
      const pair = yield* redisPair()
      yield* runsAt(pair.master().url, "20T12:00")
      const { call } = yield* visitor(pair.master().port)
      // `WAIT` is for the writes of its own connection.
      yield* Effect.andThen(call("SET", "later", "1"), call("WAIT", 1, 0))
      yield* pair.part
      assert.strictEqual(yield* runsAt(pair.master().url, "21T03:00"), 1)
      yield* pair.crash
      assert.strictEqual(yield* runsAt(pair.master().url, "21T03:10", 0), 0)
      assert.strictEqual(yield* runsAt(pair.master().url, "21T03:20"), 1)
    }))

  it.live("a run is recorded even if the connection dies at its end", () =>
    Effect.gen(function*() {
      const { server } = yield* start()
      const way = yield* relay(server.port)
      yield* runsAt(server.url, "20T12:00")
      const dies = Effect.sync(() => way.set({ withholdRequests: true, withholdReplies: true }))
      const observed = yield* instance(`redis://127.0.0.1:${way.port}`, "21T03:00", { catchUp: "6 hours" }, dies)
      yield* until(
        "it warns",
        () => observed.lines.some((line) => line.includes("could not write its record"))
      )
      way.heal("reset")
      yield* until("it is recorded", Effect.map(ownerOf(server.url, recordKey), (id) => id.startsWith("closed:done-")))
      assert.strictEqual(observed.runs, 1)
    }))

  it.live("a login that may only read is refused a rerun, without a warning about the record", () =>
    Effect.gen(function*() {
      const { server, visitor } = yield* start()
      yield* runsAt(server.url, "20T12:00")
      yield* runsAt(server.url, "21T03:00")
      const record = yield* ownerOf(server.url, recordKey)
      yield* visitor.call("ACL", "SETUSER", "reader", "on", ">secret", "~*", "allchannels", "+@all", "-@write")
      const lines: Array<string> = []
      const error = yield* Effect.flip(Job.rerun("k")).pipe(
        Effect.provide(
          RedisLock.layer({ url: `redis://reader:secret@127.0.0.1:${server.port}`, acceptEviction: true })
        ),
        Effect.provideService(Clock.Clock, yield* clockFrom(Date.parse("2026-11-21T04:00Z"))),
        Effect.provide(Logger.layer([Logger.make(({ message }) => void lines.push(String(message)))]))
      )
      assert.nestedPropertyVal(error, "reason._tag", "Unauthorized")
      assert.notInclude(lines.join(), "record")
      assert.strictEqual(yield* ownerOf(server.url, recordKey), record)
    }))

  it.live("a job runs and warns if the access rule names only its own key", () =>
    Effect.gen(function*() {
      const { server, visitor } = yield* start()
      yield* visitor.call("ACL", "SETUSER", "job", "on", ">secret", "~lock::{k}*", "allchannels", "+@all")
      const observed = yield* instance(`redis://job:secret@127.0.0.1:${server.port}`, "21T01:59:59", {})
      yield* until("it has run", Effect.map(ownerOf(server.url, "k"), (id) => id.startsWith("closed:job-")))
      assert.strictEqual(observed.runs, 1)
      assert.lengthOf(observed.lines.filter((line) => line.startsWith("job ")), 1)
      assert.match(observed.lines.join("\n"), /could not write its record.*effect-lock\/tick\//)
    }))
})
