/**
 * The claims in the tests of sherlock, a Python lock library, and its known defects. They are checked against our locks
 * on each backend that both libraries have.
 */
import { afterAll, assert, beforeAll, describe, it } from "@effect/vitest"
import { Deferred, Duration, Effect, Exit, Fiber, Schedule, Scope, Stream } from "effect"
import { Lock, LockBackend, LockBackendError, LockDefaults, LockLost, Unreachable, withLock } from "effect-lock"
import { type Operations, operationsWith } from "../support/backends/operations.ts"
import { backends, isMissing, type Make } from "../support/everyBackend.ts"
import { immediately } from "../support/immediately.ts"
import { until } from "../support/until.ts"

const inSherlock = new Set(["file", "redis", "etcd", "memcached", "kubernetes"])

const patient = { ttl: "10 minutes", operationTimeout: "1 minute" } as const

/** Direct requests, whose leases are not renewed. */
const operations = operationsWith({ ttl: "10 minutes", budget: "1 minute", unanswered: false })

const on = <A, E, R>({ backend }: Pick<Operations, "backend">, effect: Effect.Effect<A, E, R>) =>
  Effect.provideService(effect, LockBackend, backend)

/** Returns the `LockContended` that `withLock` must fail with. Other errors pass through. */
const refusal = (locks: Pick<Operations, "backend">, key: string, options?: Parameters<typeof withLock>[1]) =>
  on(locks, withLock(key, options)).pipe(
    Effect.andThen(Effect.die(new Error(`${key} was granted`))),
    Effect.catchTag("LockContended", Effect.succeed)
  )

/** The machine or the server stalled, so the test must run again. */
const isTooSlow = (error: unknown): boolean =>
  error instanceof LockBackendError && error.reason._tag === "TimedOut" ||
  error instanceof LockLost && error.reason === "Expired"

describe.concurrent.each(backends.filter(({ name }) => inSherlock.has(name)))("sherlock on $name", (backend) => {
  const missing = isMissing(backend)
  const scope = Scope.makeUnsafe()
  let make: Make
  beforeAll(async () => {
    if (!missing) make = await Effect.runPromise(Effect.provideService(backend.start, Scope.Scope, scope))
  })
  afterAll(() => Effect.runPromise(Scope.close(scope, Exit.void)))

  // The tests run side by side on one server, in separate namespaces.
  let claims = 0
  const claim = (
    name: string,
    check: (first: Operations, second: Operations, make: Make) => Effect.Effect<unknown, unknown, Scope.Scope>
  ) => {
    const once = Effect.gen(function*() {
      const namespace = `claim-${++claims}`
      const first = operations(yield* make(namespace))
      yield* check(first, operations(yield* make(namespace)), (name) => make(`${namespace}-${name}`))
    })
    const again = { while: isTooSlow, schedule: Schedule.exponential("1 second"), times: 6 }
    it.live.skipIf(missing)(name, () => Effect.retry(Effect.scoped(once), again))
  }

  describe("the claims of sherlock's tests", () => {
    claim(
      "the backend stores the holder's owner id, and refuses both another caller and the holder",
      (a, b) =>
        Effect.gen(function*() {
          const lease = yield* on(a, withLock("k", patient))
          assert.deepStrictEqual(yield* b.holders, [lease.ownerId])
          assert.strictEqual((yield* b.tryAcquire("another"))._tag, "Held")
          assert.strictEqual((yield* refusal(a, "k")).reason, "Self")
        })
    )

    claim("namespaces keep locks apart, also at their release", (a, _, make) =>
      Effect.gen(function*() {
        const other = operations(yield* make("other"))
        const mine = yield* a.acquire("mine")
        const theirs = yield* other.acquire("theirs")
        assert.strictEqual(yield* a.release("mine", mine.handle), "Released")
        assert.deepStrictEqual(yield* other.holders, ["theirs"])
        assert.strictEqual(yield* other.release("theirs", theirs.handle), "Released")
        assert.deepStrictEqual([yield* a.holders, yield* other.holders], [[], []])
      }))

    claim(
      "another caller can take an expired lock, and the old holder can't renew or release it",
      (a, b) =>
        Effect.gen(function*() {
          const { handle } = yield* a.acquire("dead", { ttl: backend.ttl })
          // The laws check how soon the lock is free.
          yield* until("the lock is free", b.attemptOutcome("heir"), (tag) => tag === "Acquired", {
            pause: "50 millis"
          })
          assert.deepStrictEqual(yield* b.holders, ["heir"])
          const renewed = yield* a.renew("dead", handle, { ttl: backend.ttl })
          assert.deepStrictEqual(renewed, { _tag: "Lost", reason: "Taken" })
          assert.strictEqual(yield* a.release("dead", handle), "NotHeld")
          assert.deepStrictEqual(yield* b.holders, ["heir"])
        })
    )

    claim("renewals keep a lock beyond its ttl", (a, b) =>
      Effect.gen(function*() {
        // Long enough for two renewals, even if the machine stalls for a second.
        const ttl = Duration.max(backend.ttl, Duration.seconds(4))
        const lease = yield* on(a, withLock("k", { ttl }))
        const end = performance.now() + 1.5 * Duration.toMillis(ttl)
        while (performance.now() < end) {
          const reply = yield* b.tryAcquire("another")
          // After the attempt, so that a lease that expired during a stall makes the test run again.
          yield* lease.check
          assert.strictEqual(reply._tag, "Held")
          yield* Effect.sleep("200 millis")
        }
      }))

    claim("a release by another owner id returns NotHeld, and frees nothing", (a, b) =>
      Effect.gen(function*() {
        yield* a.acquire("holder")
        assert.strictEqual(yield* b.release("another"), "NotHeld")
        assert.strictEqual(yield* b.release("another", undefined, { key: "free" }), "NotHeld")
        assert.deepStrictEqual(yield* b.holders, ["holder"])
      }))

    claim("the lock is held until its scope closes, however that ends", (a, b) =>
      Effect.gen(function*() {
        for (const end of [Effect.void, Effect.fail("error"), Effect.die("defect"), Effect.interrupt]) {
          const observed = yield* Deferred.make<ReadonlyArray<string>>()
          const work = Effect.gen(function*() {
            const lease = yield* withLock("k", patient)
            yield* Deferred.succeed(observed, [lease.ownerId])
            assert.deepStrictEqual(yield* b.holders, [lease.ownerId])
            return yield* end
          })
          yield* Effect.exit(on(a, Effect.scoped(work)))
          assert.lengthOf(yield* Deferred.await(observed), 1)
          assert.deepStrictEqual(yield* b.holders, [])
        }
      }))

    claim("a renewal moves the expiry later", (a, b) =>
      Effect.gen(function*() {
        const lease = yield* on(a, withLock("k", { ...patient, renewEvery: false }))
        // The clock and the remaining time are read together, so that a busy machine does not change their sum.
        const expiry = Effect.map(
          lease.remaining,
          (remainingTime) => performance.now() + Duration.toMillis(remainingTime)
        )
        const before = yield* expiry
        yield* Effect.sleep("200 millis")
        yield* lease.renew
        const [holder] = yield* b.inspect()
        assert.strictEqual(holder?.ownerId, lease.ownerId)
        assert.isAbove(yield* expiry, before + 100)
      }))

    claim("a renewal returns Taken after another caller has acquired the lock", (a, b) =>
      Effect.gen(function*() {
        const { handle } = yield* a.acquire("old")
        assert.strictEqual(yield* a.release("old", handle), "Released")
        yield* b.acquire("new")
        const renewed = yield* a.renew("old", handle, { ttl: Duration.minutes(1) })
        assert.deepStrictEqual(renewed, { _tag: "Lost", reason: "Taken" })
        assert.deepStrictEqual(yield* b.holders, ["new"])
      }))

    claim("a renewal of a lock that was never acquired returns Gone", (a, b) =>
      Effect.gen(function*() {
        const { handle } = yield* a.acquire("somebody", { key: "other" })
        const renewed = yield* a.renew("nobody", handle, { ttl: Duration.minutes(1) })
        assert.deepStrictEqual(renewed, { _tag: "Lost", reason: "Gone" })
        assert.deepStrictEqual(yield* b.holders, [])
      }))

    claim(
      "a waiter gives up when its wait is over, with no more attempts than its schedule allows",
      (a, b) =>
        Effect.gen(function*() {
          yield* b.acquire("holder")
          const schedule = Schedule.spaced("100 millis")
          const error = yield* refusal(a, "k", { wait: "500 millis", schedule })
          assert.strictEqual(error.reason, "WaitOver")
          assert.isAtLeast(Duration.toMillis(error.waited), 499)
          // One at once, then at most one each 100 ms, and one when the wait is over.
          assert.isAtMost(error.attempts, 7)
          assert.deepStrictEqual(error.holders.map(({ ownerId }) => ownerId), ["holder"])
        })
    )

    claim(
      "a call's wait overrides the default, even if it is 0, but not if it is undefined",
      (a, b) =>
        Effect.gen(function*() {
          yield* b.acquire("holder")
          const refused = (options?: { readonly wait?: Duration.Input | undefined }) =>
            refusal(a, "k", options).pipe(
              Effect.provideService(LockDefaults, { wait: "200 millis" }),
              Effect.map((error) => Duration.toMillis(error.waited))
            )
          assert.isAtLeast(yield* refused(), 199)
          assert.isAtLeast(yield* refused({ wait: undefined }), 199)
          assert.strictEqual((yield* refusal(a, "k", { wait: 0 })).attempts, 1)
        })
    )

    claim(
      "errors and listings show the caller's key, however the backend encodes it",
      (a, b) =>
        Effect.gen(function*() {
          yield* b.acquire("somebody", { key: "Invoices/2026-11" })
          const error = yield* refusal(a, "Invoices/2026-11", { wait: 0 })
          assert.include(error.message, "\"Invoices/2026-11\"")
          if (a.backend.list === undefined) return
          const listed = yield* on(a, Stream.runCollect(Lock.list("Invoices/")))
          assert.deepStrictEqual([...listed].map(({ key }) => key), ["Invoices/2026-11"])
        })
    )

    claim(
      "an invalid key fails with InvalidLockRequest, and an unusual key works",
      (a) =>
        Effect.gen(function*() {
          for (const key of ["", "a\nb", "x".repeat(513), "\ud800"]) {
            const error = yield* Effect.flip(Effect.scoped(on(a, withLock(key))))
            assert(error._tag === "InvalidLockRequest")
            assert.strictEqual(error.field, "key")
          }
          // sherlock refuses these names on Kubernetes.
          for (const key of ["Upper Case", "under_score", "1digit", "x".repeat(300), "a/b", "ünïcode", "..", "{a}b"]) {
            const lease = yield* Effect.scoped(on(a, withLock(key)))
            assert.strictEqual(lease.key, key)
          }
        })
    )
  })

  describe("sherlock's defects", () => {
    claim(
      "keys that differ in a suffix, in case, or in where the namespace ends are separate locks",
      (a, _, make) =>
        Effect.gen(function*() {
          for (const key of ["job.1", "job.2", "job", "Job", "job.", "job.lock"]) yield* a.acquire(`of ${key}`, { key })
          yield* operations(yield* make("a-b")).acquire("one", { key: "c" })
          yield* operations(yield* make("a")).acquire("two", { key: "b-c" })
        })
    )

    claim(
      "a release never frees another holder's lock, even with a handle that was once valid",
      (a, b) =>
        Effect.gen(function*() {
          const { handle } = yield* a.acquire("old")
          yield* a.release("old", handle)
          yield* b.acquire("new")
          for (const which of [handle, undefined]) {
            assert.strictEqual(yield* a.release("old", which), "NotHeld")
          }
          assert.deepStrictEqual(yield* a.holders, ["new"])
        })
    )

    claim("the time of the requests counts towards the wait", (a, b) =>
      Effect.gen(function*() {
        yield* b.acquire("holder")
        // Each request takes 200 ms. sherlock sends sixteen of them within a timeout of one second.
        const slow = yield* LockBackend.make({
          ...a.backend,
          tryAcquire: (request) => Effect.delay(a.backend.tryAcquire(request), "200 millis")
        })
        const schedule = Schedule.spaced("1 millis")
        const error = yield* refusal({ backend: slow }, "k", { wait: "1 second", schedule })
        assert.isAtMost(error.attempts, 6)
      }))

    claim(
      "after a lost reply, the next attempt recognises its grant, and a caller that gives up releases it",
      (a, b) =>
        Effect.gen(function*() {
          let sent = 0
          const lossy = yield* LockBackend.make({
            ...a.backend,
            tryAcquire: (request) =>
              Effect.flatMap(
                a.backend.tryAcquire(request),
                (reply) => sent++ === 0 ? Effect.fail(noAnswer(request.key)) : Effect.succeed(reply)
              )
          })
          const key = yield* Effect.scoped(Effect.map(on({ backend: lossy }, withLock("k", patient)), (l) => l.key))
          assert.deepStrictEqual([key, sent, yield* b.holders], ["k", 2, []])
          // This one gives up right after the lost reply.
          sent = 0
          const caller = yield* Effect.forkChild(
            Effect.scoped(on({ backend: lossy }, withLock("gone", patient))),
            immediately
          )
          yield* until("the reply is lost", () => sent > 0)
          yield* Fiber.interrupt(caller)
          assert.deepStrictEqual(yield* b.with({ key: "gone" }).holders, [])
        })
    )
  })
})

const noAnswer = (key: string) =>
  new LockBackendError({ backend: "lossy", operation: "acquire", key, reason: new Unreachable({ detail: "reset" }) })
