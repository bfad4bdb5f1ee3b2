/**
 * A worker's process: `worker.ts SETUP`. It increments counters, one lane per key, each increment
 * under the lock of that name: read, think, write.
 *
 * A run starts dozens of workers, so their files import Effect by module: that takes a fifth off each start.
 */
import * as NodeFileSystem from "@effect/platform-node/NodeFileSystem"
import * as NodeRuntime from "@effect/platform-node/NodeRuntime"
import { fullJitter, type Lease, LockBackend, type LockBackendError, type LockOptions } from "effect-lock"
import * as Clock from "effect/Clock"
import * as Effect from "effect/Effect"
import * as Exit from "effect/Exit"
import * as FileSystem from "effect/FileSystem"
import * as Layer from "effect/Layer"
import * as Logger from "effect/Logger"
import * as Option from "effect/Option"
import * as Path from "effect/Path"
import * as Queue from "effect/Queue"
import * as Random from "effect/Random"
import * as References from "effect/References"
import * as Schedule from "effect/Schedule"
import * as Scope from "effect/Scope"
import { type CounterClient, counterClient, type ReportedLease } from "../../../src/cli/drill/counterClient.ts"
import { onLines } from "../../../src/cli/drill/protocol.ts"
import { hostTime } from "../../../src/cli/drill/time.ts"
import { watchLoss } from "../../support/watchedLock.ts"
import { settableClock } from "../../support/wrongClocks.ts"
import type { Order, WorkerSetup } from "./messages.ts"
import { backendOf, flawed } from "./workerBackend.ts"
import { failingDisk, openHandles, watchStalls } from "./workerFaults.ts"
import { type Lane, run, type Terms } from "./workloads.ts"

const setup: WorkerSetup = JSON.parse(process.argv[2] ?? "")
const { flaw, name, seed, ttl } = setup

const options: LockOptions & { readonly ttl: number } = {
  ttl,
  wait: 4 * ttl,
  // Waiters poll more often than by default, so that the lock changes hands often.
  schedule: Schedule.spaced("200 millis").pipe(fullJitter)
}

// -----------------------------------------------------------------------------
// the work
// -----------------------------------------------------------------------------

const use = Effect.fnUntraced(
  function*({ hold }: CounterClient, askedAt: number, lease: Lease, terms: Terms) {
    yield* watchLoss(lease)
    const { cooldown, lasts, name: key = lease.key, stopping } = terms
    const { fencingToken, remaining } = lease
    const reported: ReportedLease = { key, fencingToken, remaining, guard: (work) => lease.guard(work) }
    const { guard, id, increment, writeLate } = yield* hold(askedAt, reported, cooldown)
    // Of seven holds one is long enough to need renewals; fewer where that takes so long that nothing else would happen.
    const isLong = lasts !== undefined || (yield* Random.next) < Math.min(0.15, 300 / ttl)
    const until = hostTime() + (lasts ?? (isLong ? ttl * (1 + (yield* Random.next)) : 0))
    const work = Effect.repeat(increment(think), {
      while: () => Effect.as(Effect.sleep(isLong ? "50 millis" : 0), hostTime() < until)
    })

    const stopped = stopping === undefined ? work : Effect.ensuring(work, stopping)
    yield* Effect.catchTag(guard(stopped), "LockLost", () => writeLate)
    return id
  },
  Effect.scoped
)

const think = Effect.flatMap(Random.nextIntBetween(2, 25), Effect.sleep)

/** The nemesis should cause only retryable errors, so any other error is reported in full. */
const whyOf = ({ isRetryable, message, operation, reason }: LockBackendError): string =>
  isRetryable ? `${operation} ${reason._tag}` : message

/**
 * Returns no holds if the log shows that a release has failed. A job's lock may then expire without its cooldown, so
 * that run must not count as returned.
 */
const ifReleased = <E, R>(self: Effect.Effect<ReadonlyArray<string>, E, R>) =>
  Effect.suspend(() => {
    let isReleased = true
    const logger = Logger.make(({ logLevel, message }) => {
      if (String(message).startsWith("could not release lock")) isReleased = false
      else if (logLevel === "Error" || logLevel === "Fatal") process.stderr.write(`${message}\n`)
    })
    return self.pipe(
      Effect.map((holds) => isReleased ? holds : []),
      Effect.provideService(Logger.CurrentLoggers, new Set([logger])),
      // Only one failed release a minute is a warning.
      Effect.provideService(References.MinimumLogLevel, "Debug")
    )
  })

const once = Effect.fnUntraced(function*(counter: CounterClient, lane: Lane) {
  const askedAt = hostTime()
  const chance = yield* Random.next
  const running = run(lane, options, (lease, terms = {}) => use(counter, askedAt, lease, terms))
  const held = lane.work === "job" ? ifReleased(running) : running
  // One call in ten is interrupted: while it waits, holds or releases.
  const maxWaitMillis = chance > 0.9 ? ttl * (yield* Random.next) : Infinity
  const holds = yield* Effect.timeoutOption(held, maxWaitMillis).pipe(
    Effect.map(Option.getOrElse((): ReadonlyArray<string> => [])),
    Effect.catch((error) =>
      Effect.sync(() => {
        const why = error._tag === "LockBackendError" ? whyOf(error) : error._tag
        counter.send({
          tag: "failed",
          why: why === "LockContended" ? `contended ${(error as { reason: string }).reason}` : why
        })
        return []
      })
    )
  )
  for (const hold of holds) counter.send({ tag: "returned", hold, at: hostTime() })
  yield* Effect.flatMap(Random.nextIntBetween(5, 60), Effect.sleep)
})

// -----------------------------------------------------------------------------
// the process
// -----------------------------------------------------------------------------

const worker = Effect.gen(function*() {
  const clock = settableClock(yield* Clock.Clock)
  const disk = failingDisk(yield* FileSystem.FileSystem)
  const orders = yield* Queue.unbounded<Order>()
  onLines(process.stdin, (line) => Queue.offerUnsafe(orders, JSON.parse(line)))
  const counter = yield* counterClient(setup.socket, name, ttl)
  const { send } = counter
  const stopWatching = watchStalls((millis) => send({ tag: "stalled", millis }))
  const before = openHandles()

  const scope = yield* Scope.make()
  const backend = yield* backendOf(setup.backend).pipe(
    Effect.provideService(FileSystem.FileSystem, disk.fileSystem),
    Effect.retry(Schedule.spaced("100 millis")),
    Effect.flatMap((backend) => flaw === undefined ? Effect.succeed(backend) : flawed(backend, flaw)),
    Scope.provide(scope)
  )
  const working = (lanes: ReadonlyArray<Lane>) =>
    Effect.forEach(lanes, (lane) => Effect.forever(once(counter, lane)), { concurrency: "unbounded" }).pipe(
      Effect.andThen(Effect.never),
      Effect.provideService(LockBackend, backend),
      Effect.provideService(Clock.Clock, clock.clock)
    )
  const nextLanes = Effect.gen(function*() {
    for (let order = yield* Queue.take(orders); order.tag !== "finish"; order = yield* Queue.take(orders)) {
      if (order.tag === "lanes") return order.lanes
      if (order.tag === "skew") {
        send({ tag: "clockChange", at: hostTime() })
        clock.set(order.millis)
      } else disk.set(order.failing)
    }
    return undefined
  })
  const untilFinish = Effect.gen(function*() {
    for (let lanes: ReadonlyArray<Lane> | undefined = setup.lanes; lanes !== undefined;) {
      lanes = yield* Effect.raceFirst(working(lanes), nextLanes)
      if (lanes !== undefined) process.stdout.write(`${lanes.length}\n`)
    }
  })
  // SIGTERM ends it here, as it ends every program that runs so.
  yield* Effect.onInterrupt(
    untilFinish,
    () => Effect.andThen(Scope.close(scope, Exit.void), counter.close)
  )
  yield* Scope.close(scope, Exit.void)
  // Sockets take a moment to close, and steps on their way to a disk end when they end.
  let left = before.since()
  for (const giveUpAt = hostTime() + 60_000; left.length > 0 && hostTime() < giveUpAt; left = before.since()) {
    yield* Effect.sleep("50 millis")
  }
  stopWatching()
  send({ tag: "finished", left })
  yield* counter.close
  process.stdin.destroy()
}).pipe(Random.withSeed(seed))

// It does not outlive the program that started it.
process.stdin.on("end", () => process.exit(0))

// Losses are events here, so the library's warnings would only send them again.
const logging = Layer.merge(Layer.succeed(References.MinimumLogLevel, "Error"), Layer.succeed(Logger.LogToStderr, true))

worker.pipe(Effect.provide(Layer.mergeAll(NodeFileSystem.layer, Path.layer, logging)), NodeRuntime.runMain)
