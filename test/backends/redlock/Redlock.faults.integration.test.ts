/** Redlock on real masters that are killed, frozen, cut off or restarted empty. */
import { assert, describe, it } from "@effect/vitest"
import { Clock, Duration, Effect, Fiber, Latch, Option } from "effect"
import { LockBackend, withLock } from "effect-lock"
import * as Redlock from "effect-lock/layers/Redlock"
import { reasonOf } from "../../support/backends/operations.ts"
import { immediately } from "../../support/immediately.ts"
import { serverClock } from "../../support/servers/ServerClock.ts"
import { isInstalled } from "../../support/servers/ServerProcess.ts"
import { until } from "../../support/until.ts"
import {
  allFree,
  allHold,
  asOftenAsItTakes,
  backendOn,
  grantOnAll,
  type Master,
  master,
  masters,
  mastersIn,
  operations,
  patient
} from "./masters.ts"

/** Ways to lose a master and to get it back. */
const losses: ReadonlyArray<{
  readonly name: string
  readonly lose: (master: Master) => Effect.Effect<void>
  readonly heal: (master: Master) => Effect.Effect<void>
}> = [
  { name: "killed", lose: ({ kill }) => kill, heal: ({ start }) => start },
  { name: "stopped", lose: ({ signal }) => signal("SIGSTOP"), heal: ({ signal }) => signal("SIGCONT") },
  { name: "behind a black hole", lose: ({ proxy }) => proxy.blackHole, heal: ({ proxy }) => proxy.heal }
]

/** The real clock, except that no sleep ends while `timers` is closed. */
const stoppableTimers = Effect.clockWith((real) => {
  const timers = Latch.makeUnsafe(true)
  const sleep: Clock.Clock["sleep"] = (duration) => Effect.andThen(real.sleep(duration), timers.await)
  const clock: Clock.Clock = Object.create(real, { sleep: { value: sleep } })
  return Effect.succeed({ clock, timers })
})

/** Numbers the owner ids. */
let round = 0
/** A lost master misses the release, so it keeps the lock until this ttl ends. */
const brief = Duration.seconds(8)
const rounds = (backend: LockBackend["Service"], count: number) =>
  Effect.forEach(Array.from({ length: count }), () =>
    Effect.gen(function*() {
      const ownerId = `round-${++round}`
      const { handle } = yield* operations(backend).acquire(ownerId, { ttl: brief })
      assert.strictEqual(yield* operations(backend).renewalOutcome(ownerId, handle, { ttl: brief }), "Renewed")
      assert.strictEqual(yield* operations(backend).release(ownerId, handle), "Released")
    }), { discard: true })

describe.skipIf(!isInstalled("redis-server")).concurrent("Redlock with masters that fail", () => {
  for (const { heal, lose, name } of losses) {
    it.live(`with two of five masters ${name}, the layer notices once and then takes locks without waiting for them`, () =>
      Effect.gen(function*() {
        const all = yield* masters(5)
        const lost = all.slice(0, 2)
        const { clock, timers } = yield* stoppableTimers
        const onClock = Effect.provideService(Clock.Clock, clock)
        const locks = operations(yield* onClock(backendOn(all, { perNodeTimeout: "2 seconds" })))
        yield* grantOnAll(all, locks, "first", "first")
        yield* locks.release("first", undefined, { key: "first" })
        yield* allFree(all)
        yield* Effect.forEach(lost, lose)
        yield* until(
          "it is noticed",
          Effect.gen(function*() {
            const ownerId = `noticer-${++round}`
            const { degraded } = yield* locks.acquire(ownerId, { key: "noticed", ttl: brief })
            yield* locks.release(ownerId, undefined, { key: "noticed" })
            return degraded?.startsWith("2 of 5") === true
          })
        )
        // No timeout ends now, so a round that waited for a lost master would never end.
        yield* timers.close
        yield* Effect.ensuring(onClock(rounds(locks.backend, 30)), timers.open)
        const { degraded, handle } = yield* locks.acquire("holder")
        assert.match(degraded ?? "", /^2 of 5 Redis nodes failed: /)

        yield* Effect.forEach(lost, heal)
        // Renewals give the lease to the masters that are back.
        const renewal = locks.renewalOutcome("holder", handle)
        yield* allHold(all, "holder", Effect.map(renewal, (outcome) => assert.strictEqual(outcome, "Renewed")))
        assert.strictEqual(yield* locks.release("holder", handle), "Released")
        yield* allFree(all)
      }))
  }

  it.live("with three of five masters lost, the attempt fails with each master's reason and leaves no lock", () =>
    Effect.gen(function*() {
      const all = yield* masters(5)
      const locks = operations(yield* backendOn(all))
      yield* rounds(locks.backend, 1)
      const [one, two, three] = all
      yield* one!.kill
      yield* two!.signal("SIGSTOP")
      yield* three!.proxy.blackHole
      const reason = yield* reasonOf(locks.tryAcquire("a"))
      assert.isTrue(reason.isRetryable)
      assert(reason.cause instanceof Redlock.QuorumNotReached)
      assert.deepStrictEqual(
        reason.cause.failures.map(({ node }) => node),
        [one, two, three].map((lost) => `127.0.0.1:${lost!.proxy.port}`)
      )
      assert.strictEqual(reason.cause.granted, 2)
      assert.match(reason.detail, /^too few Redis nodes are available: 2 of 5, and locks need 3\. /)
      yield* allFree(all.slice(3))
      assert.isTrue((yield* reasonOf(locks.release("a"))).isRetryable)
      yield* two!.signal("SIGCONT")
      // The black hole has swallowed requests. On the same connection, each later reply would go to the wrong request.
      yield* Effect.andThen(three!.proxy.heal, three!.proxy.reset)
      yield* until(
        "it works again",
        Effect.matchEffect(locks.tryAcquire("b"), {
          onSuccess: ({ _tag }) => Effect.succeed(_tag === "Acquired"),
          onFailure: () => Effect.succeed(false)
        })
      )
      // A master that is back may still lose its old connection, and miss a release.
      yield* until("it is released", Effect.isSuccess(locks.release("b")))
      yield* allFree(all.slice(1), Effect.ignore(locks.release("b")))
    }))

  it.live("a held lock is reported as contention while two of five masters hang", () =>
    Effect.gen(function*() {
      const all = yield* masters(5)
      const first = operations(yield* backendOn(all))
      const second = operations(yield* backendOn(all))
      yield* rounds(second.backend, 1)
      yield* Effect.forEach(all.slice(0, 2), ({ proxy }) => proxy.blackHole)
      yield* first.acquire("a")
      const reply = yield* asOftenAsItTakes(second.tryAcquire("b"))
      assert(reply._tag === "Held")
      assert.strictEqual(reply.holders[0]?.ownerId, "a")
      assert.deepStrictEqual(yield* second.holders, ["a"])
    }))

  it.live("a cooldown needs a majority, and a repeated release does not extend it", () =>
    Effect.gen(function*() {
      const all = yield* masters(3)
      const redlock = operations(yield* backendOn(all))
      const { handle } = yield* grantOnAll(all, redlock, "a")
      const locks = Effect.map(Effect.forEach(all, ({ locks }) => locks), (each) => each.flat())
      // One master has lost the lock and one does not answer, so only one confirms.
      const [one, two, three] = all
      yield* Effect.promise(() => one!.client.flushall())
      yield* two!.signal("SIGSTOP")
      const close = redlock.backend.release({
        key: "k",
        ownerId: "a",
        handle: Option.some(handle),
        unanswered: false,
        closedFor: Duration.minutes(10),
        budget: Duration.seconds(5)
      })
      assert.isTrue((yield* reasonOf(close)).isRetryable)
      const remainingMillis = Effect.promise(() => three!.client.pttl("effect-lock:redlock::l:{k}"))
      const before = yield* remainingMillis
      assert.isAbove(before, 500_000)
      yield* two!.signal("SIGCONT")
      yield* until(
        "it is closed",
        Effect.map(Effect.option(close), (reply) => Option.getOrUndefined(reply) === "Released")
      )
      assert.isAtMost(yield* remainingMillis, before)
      assert.deepStrictEqual(yield* locks, ["closed%3Aa", "closed%3Aa"])
      assert.strictEqual((yield* redlock.tryAcquire("b"))._tag, "Held")
    }))

  it.live("a lease outlives the loss of two of five masters, and is lost with the third", () =>
    Effect.gen(function*() {
      const all = yield* masters(5)
      const locks = operations(yield* backendOn(all))
      const { handle } = yield* grantOnAll(all, locks, "a")
      yield* Effect.forEach(all.slice(0, 2), ({ kill }) => kill)
      assert.strictEqual(yield* locks.renewalOutcome("a", handle), "Renewed")
      yield* Effect.forEach(all.slice(2), ({ kill, start }) => Effect.andThen(kill, start))
      yield* until(
        "the renewal returns Gone",
        Effect.map(
          Effect.orElseSucceed(locks.renewalOutcome("a", handle), () => "unknown"),
          (outcome) => outcome === "Gone"
        )
      )
    }))

  it.live.skipIf(!isInstalled("cc"))(
    "masters that restarted empty don't vote until maxTtl has passed, so a held lock is not granted twice",
    () =>
      Effect.gen(function*() {
        const clock = yield* serverClock
        const all = yield* mastersIn(clock.environment, 5)
        const guarded = { restartGuard: true, maxTtl: "1 hour" } as const
        const lives = Duration.hours(1)
        const young = yield* reasonOf(operations(yield* backendOn(all, guarded)).tryAcquire("early", { ttl: lives }))
        assert(young._tag === "Throttled")
        assert.isTrue(Option.isSome(young.retryAfter))
        assert.match(young.detail, /was restarted and may have forgotten leases.*restartGuard: false/)
        // The step ages the masters at once. After a restart they stay too young for longer than the test takes.
        yield* clock.step(2 * Duration.toMillis(lives))
        const uptimeOf = async ({ client }: Master) =>
          Number(/^uptime_in_seconds:(\d+)/m.exec(await client.info("server"))?.[1])
        yield* until(
          "the masters report the new uptime",
          Effect.promise(async () => Math.min(...await Promise.all(all.map(uptimeOf))) >= 7200)
        )
        const first = operations(yield* backendOn(all, guarded))
        const second = operations(yield* backendOn(all, guarded))
        yield* second.acquire("second", { key: "other", ttl: lives })
        const { handle } = yield* first.acquire("a", { ttl: lives })
        yield* Effect.forEach(all.slice(0, 3), ({ kill, start }) => Effect.andThen(kill, start))
        yield* until(
          "they are connected again, and refuse to vote",
          Effect.map(Effect.result(second.tryAcquire("thief", { ttl: lives })), (outcome) => {
            assert(outcome._tag === "Failure" || outcome.success._tag === "Held", "it was given twice")
            return outcome._tag === "Failure" && outcome.failure.reason._tag === "Throttled"
          })
        )
        // Without the guard the lock is granted twice, but the tokens still order the two holders.
        const careless = operations(yield* backendOn(all, { restartGuard: false }))
        const twice = yield* careless.acquire("careless")
        assert.isAbove(Number(Option.getOrThrow(twice.fencingToken)), Number(handle))
      })
  )

  it.live("a vote that the user's client resends to a restarted master does not count, also beside another caller", () =>
    Effect.gen(function*() {
      const { client, kill, signal, start } = yield* master()
      const backend = yield* Redlock.make({ nodes: [{ client }], ...patient, perNodeTimeout: "1 minute" })
      const locks = operations(backend)
      yield* locks.acquire("a", { key: "first" })
      client.options.maxRetriesPerRequest = null
      yield* signal("SIGSTOP")
      const attempt = yield* Effect.forkChild(reasonOf(locks.tryAcquire("b")), immediately)
      // The resent vote gets NOSCRIPT, so it is sent once more, behind the other caller's check of the master.
      const reconnected = Effect.callback<void>((resume) => void client.once("ready", () => resume(Effect.void)))
      const other = yield* Effect.forkChild(
        Effect.andThen(reconnected, locks.acquire("c", { key: "other" })),
        immediately
      )
      yield* Effect.andThen(kill, start)
      assert.match((yield* Fiber.join(attempt)).detail, /has reconnected; its vote does not count/)
      yield* Fiber.join(other)
    }))

  it.live("an acquisition that is interrupted at any point leaves no lock on any master", () =>
    Effect.gen(function*() {
      const all = yield* masters(5)
      const backend = yield* backendOn(all)
      yield* rounds(backend, 1)
      yield* Effect.forEach(all, ({ proxy }, index) => proxy.set({ latency: 5 + 5 * index }))
      for (let after = 0; after < 60; after += 6) {
        const call = Effect.scoped(withLock(`k${after}`)).pipe(Effect.provideService(LockBackend, backend))
        const fiber = yield* Effect.forkChild(call, immediately)
        yield* Effect.sleep(after)
        yield* Fiber.interrupt(fiber)
      }
      yield* allFree(all)
    }))

  it.live("an attempt that some masters never answered leaves no lock on them when they resume", () =>
    Effect.gen(function*() {
      const all = yield* masters(3)
      const locks = operations(yield* backendOn(all, { perNodeTimeout: "2 seconds" }))
      yield* rounds(locks.backend, 1)
      const stopped = all.slice(0, 2)
      yield* Effect.forEach(stopped, ({ signal }) => signal("SIGSTOP"))
      yield* reasonOf(locks.tryAcquire("a"))
      yield* Effect.ignore(locks.release("a"))
      yield* Effect.forEach(stopped, ({ signal }) => signal("SIGCONT"))
      yield* allFree(all)
      const other = operations(yield* Redlock.make({ nodes: all.map(({ url }) => url), ...patient }))
      yield* other.acquire("b")
    }))
})
