/**
 * Contention, outage and loss cause different errors, at whatever moment a call ends.
 */
import { assert, describe, it } from "@effect/vitest"
import { Cause, Clock, Duration, Effect, Exit, Fiber, Option } from "effect"
import { Lock, LockBackendError, LockContended, LockLost, type LockOptions, Throttled, withLock } from "effect-lock"
import { TestClock } from "effect/testing"
import { immediately } from "../support/immediately.ts"
import { backend, steal, unreachable } from "../support/stubBackend.ts"
import { withWatchedLock } from "../support/watchedLock.ts"

const errorOf = <A, E>(exit: Exit.Exit<A, E> | undefined): unknown =>
  exit === undefined ? undefined : Option.getOrUndefined(Exit.findErrorOption(exit))

const busy = new LockBackendError({
  backend: "test",
  operation: "acquire",
  key: "k",
  reason: new Throttled({ detail: "503", retryAfter: Option.none() })
})

describe("a wait that ends in the local queue", () => {
  it.effect("a waiter never reports an outage if the holder leaves just as the wait ends", () =>
    Effect.gen(function*() {
      for (let offset = -2; offset <= 2; offset++) {
        const { count, provide } = yield* backend()
        const holder = yield* Effect.forkChild(
          Lock.guard(Effect.sleep(200 + offset), "k", { ttl: "30 seconds" }).pipe(provide),
          immediately
        )
        const waiter = yield* Effect.forkChild(
          Effect.exit(Lock.guard(Effect.void, "k", { wait: "200 millis" }).pipe(provide)),
          immediately
        )
        yield* TestClock.adjust("1 second")
        yield* Fiber.join(holder)
        const exit = yield* Fiber.join(waiter)
        const error = errorOf(exit)
        if (Exit.isSuccess(exit)) continue
        assert.isTrue(error instanceof LockContended && error.reason === "WaitOver", String(error))
        assert.isAtMost(count("acquire"), 2)
      }
    }))

  it.effect("a waiter fails with TimedOut when the first waiter's attempt does", () =>
    Effect.gen(function*() {
      const { provide } = yield* backend(() => ({ tryAcquire: () => Effect.never }))
      const call = (options: LockOptions) =>
        Effect.forkChild(Effect.exit(Lock.guard(Effect.void, "k", options).pipe(provide)), immediately)
      yield* call({ outageBudget: "1 second" })
      const parked = yield* call({ wait: "1 second" })
      yield* TestClock.adjust("1 minute")
      const error = errorOf(yield* Fiber.join(parked))
      assert.isTrue(error instanceof LockBackendError && error.reason._tag === "TimedOut", String(error))
      assert.include(String(error), "5s")
    }))

  it.effect("waiters behind a caller in an outage fail with the outage, each after its own limit", () =>
    Effect.gen(function*() {
      const { provide } = yield* backend(() => ({ tryAcquire: () => Effect.fail(unreachable("acquire")) }))
      const call = (options: LockOptions) =>
        Effect.forkChild(Effect.exit(Lock.guard(Effect.void, "k", options).pipe(provide)), immediately)
      const patient = yield* call({ outageBudget: "1 hour" })
      const parked = yield* call({ outageBudget: "5 seconds" })
      const bounded = yield* call({ outageBudget: "1 hour", wait: "5 seconds" })
      yield* TestClock.adjust("8 seconds")
      for (const fiber of [parked, bounded]) {
        const exit = fiber.pollUnsafe()
        assert.isTrue(
          exit !== undefined && Exit.isSuccess(exit) && errorOf(exit.value) instanceof LockBackendError,
          String(exit)
        )
      }
      assert.isUndefined(patient.pollUnsafe())
      yield* Fiber.interrupt(patient)
    }))

  it.effect("a waiter fails with LockContended if the first waiter got a short grant and lost it", () =>
    Effect.gen(function*() {
      const { provide, real } = yield* backend((real) => ({
        tryAcquire: (request) =>
          Effect.map(
            real.tryAcquire(request),
            (reply) => reply._tag === "Acquired" ? { ...reply, grantedTtl: Duration.seconds(1) } : reply
          ),
        renew: (request) => Effect.andThen(Effect.ignore(steal(real, "k")), real.renew(request)),
        release: (request) => Effect.delay(real.release(request), "1 second")
      }))
      const first = yield* Effect.forkChild(provide(Lock.guard(Effect.void, "k", { ttl: "30 seconds" })), immediately)
      const second = yield* Effect.forkChild(
        Effect.exit(provide(Lock.guard(Effect.void, "k", { wait: "200 millis" }))),
        immediately
      )
      yield* TestClock.adjust("500 millis")
      assert.instanceOf(errorOf(yield* Fiber.join(second)), LockContended)
      assert.lengthOf(yield* real.inspect({ key: "k", budget: real.capabilities.minTtl }), 1)
      yield* Effect.forkChild(Fiber.interrupt(first), immediately)
    }))
})

describe("a caller that does not wait", () => {
  it.effect("the caller fails with the first waiter's outage, not with contention", () =>
    Effect.gen(function*() {
      const { count, provide } = yield* backend(() => ({ tryAcquire: () => Effect.fail(unreachable("acquire")) }))
      const patient = yield* Effect.forkChild(Lock.guard(Effect.void, "k").pipe(provide), immediately)
      yield* TestClock.adjust("1 second")
      const tries = count("acquire")
      for (
        const call of [Lock.guardIfAvailable(Effect.void, "k"), Lock.guard(Effect.void, "k", { wait: 0 })]
      ) {
        const exit = yield* Effect.exit(call.pipe(provide))
        assert.isTrue(errorOf(exit) instanceof LockBackendError, String(exit))
      }
      assert.strictEqual(count("acquire"), tries)
      yield* Fiber.interrupt(patient)
    }))

  it.effect("the caller gets a lock whose lease has expired while this process stalled", () =>
    Effect.gen(function*() {
      let now = 0n
      // No timer fires, so only the second caller can notice that the lease has expired.
      const stalled: Clock.Clock = {
        ...yield* Clock.Clock,
        monotonicTimeNanosUnsafe: () => now,
        sleep: () => Effect.never
      }
      const { provide } = yield* backend()
      const onStalledClock = Effect.provideService(Clock.Clock, stalled)
      yield* withWatchedLock("k", { ttl: "1 second" }).pipe(provide, onStalledClock)
      now = 2_000_000_000n
      const second = yield* Lock.guardIfAvailable(Effect.void, "k").pipe(provide, onStalledClock, Effect.forkChild)
      yield* TestClock.adjust(0)
      assert.deepStrictEqual(second.pollUnsafe(), Exit.succeed(Option.some(undefined)))
    }))

  it.effect("the caller waits for a release that is under way, and for nothing else", () =>
    Effect.gen(function*() {
      for (const [answers, expected] of [[true, "in"], [false, undefined]] as const) {
        const { provide } = yield* backend((real) => ({
          release: (request) => answers ? Effect.andThen(Effect.sleep("1 second"), real.release(request)) : Effect.never
        }))
        yield* TestClock.adjust(0)
        const holder = yield* Effect.forkChild(
          Lock.guard(Effect.sleep("1 second"), "k", { ttl: "30 seconds" }).pipe(provide),
          immediately
        )
        yield* TestClock.adjust("500 millis")
        const during = yield* Lock.guardIfAvailable(Effect.succeed("in"), "k").pipe(provide)
        assert.isTrue(Option.isNone(during))
        yield* TestClock.adjust("600 millis")
        const next = yield* Effect.forkChild(
          Lock.guardIfAvailable(Effect.succeed("in"), "k").pipe(provide),
          immediately
        )
        const third = yield* Lock.guardIfAvailable(Effect.succeed("in"), "k").pipe(provide)
        assert.isTrue(Option.isNone(third), "the earlier caller is ahead of it")
        yield* TestClock.adjust("30 seconds")
        assert.deepStrictEqual(yield* Fiber.join(next), Option.fromUndefinedOr(expected))
        yield* Fiber.join(holder)
      }
    }))

  it.effect("the caller retries within one operation timeout if the server throttles it", () =>
    Effect.gen(function*() {
      for (const [refusals, gets] of [[2, true], [1000, false]] as const) {
        let requestCount = 0
        const { provide } = yield* backend((real) => ({
          tryAcquire: (request) => ++requestCount <= refusals ? Effect.fail(busy) : real.tryAcquire(request)
        }))
        const call = yield* Effect.forkChild(
          Effect.exit(Lock.guardIfAvailable(Effect.succeed("in"), "k", { ttl: "30 seconds" }).pipe(provide)),
          immediately
        )
        yield* TestClock.adjust("5 seconds")
        assert.isAbove(requestCount, 2)
        const exit = yield* Fiber.join(call)
        if (gets) assert.deepStrictEqual(exit, Exit.succeed(Option.some("in")))
        else assert.strictEqual(errorOf(exit), busy)
      }
    }))

  for (
    const [end, text] of [[Effect.interrupt, "interrupted its own call"], [Effect.die("no"), "a bug in it"]] as const
  ) {
    it.effect(`is told "${text}" if the backend neither answers nor fails`, () =>
      Effect.gen(function*() {
        const { provide } = yield* backend(() => ({ tryAcquire: () => end }))
        assert.include((yield* Effect.flip(provide(withLock("k", { wait: 0 })))).message, text)
      }))
  }
})

describe("the errors of a lost lease", () => {
  it.effect("LockLost comes with the work's own failure if the lease is lost during the finalizers", () =>
    Effect.gen(function*() {
      const { provide, real } = yield* backend()
      yield* TestClock.adjust(0)
      const work = yield* Effect.forkChild(
        Effect.fail("card declined").pipe(
          Effect.ensuring(Effect.sleep("20 seconds")),
          Lock.guard("k", { ttl: "30 seconds" }),
          provide,
          Effect.exit
        ),
        immediately
      )
      yield* steal(real, "k")
      yield* TestClock.adjust("30 seconds")
      const exit = yield* Fiber.join(work)
      const failures = Exit.isFailure(exit)
        ? exit.cause.reasons.filter(Cause.isFailReason).map(({ error }) => error)
        : []
      assert.isTrue(failures[0] instanceof LockLost)
      assert.strictEqual(failures[1], "card declined")
      assert.lengthOf(failures, 2)
    }))
})

describe("a caller that was interrupted", () => {
  it.effect("an interrupted caller releases its late grant, and can ask again in the same scope", () =>
    Effect.gen(function*() {
      const { holder, provide } = yield* backend((real) => ({
        tryAcquire: (request) => Effect.tap(real.tryAcquire(request), () => Effect.sleep("200 millis"))
      }))
      const caller = yield* Effect.forkChild(
        Effect.scoped(Effect.gen(function*() {
          const first = yield* withLock("k", { ttl: "30 seconds" }).pipe(Effect.timeoutOption("150 millis"))
          assert.isTrue(Option.isNone(first))
          assert.isUndefined(yield* holder("k"))
          yield* withLock("k", { ttl: "30 seconds" })
        })).pipe(provide),
        immediately
      )
      yield* TestClock.adjust("10 seconds")
      yield* Fiber.join(caller)
    }))
})

describe("a caller that waits for itself", () => {
  it.effect("the caller waits instead of failing with Self if its first lease will end without it", () =>
    Effect.gen(function*() {
      const { provide } = yield* backend()
      for (const options of [{ renewEvery: false }, { maxHold: "20 seconds" }] as const) {
        const caller = yield* Effect.forkChild(
          Effect.scoped(Effect.gen(function*() {
            yield* withWatchedLock("k", { ttl: "30 seconds", ...options })
            yield* withLock("k", { ttl: "30 seconds" })
          })).pipe(provide),
          immediately
        )
        yield* TestClock.adjust("1 minute")
        yield* Fiber.join(caller)
      }
    }))
})
