/**
 * The claims in the tests of sherlock, a Python lock library, and its known defects. They are checked against our locks
 * on each backend that both libraries have.
 */
import { afterAll, assert, beforeAll, describe, it } from "@effect/vitest"
import { Deferred, Duration, Effect, Exit, Fiber, Option, Schedule, Scope, Stream } from "effect"
import { Lock, LockBackend, LockBackendError, LockDefaults, LockLost, Unreachable, withLock } from "effect-lock"
import { backends, isMissing, type Make, type Service } from "../support/everyBackend.ts"
import { immediately } from "../support/immediately.ts"

const inSherlock = new Set(["file", "redis", "etcd", "memcached", "kubernetes"])

const budget = Duration.minutes(1)
const patient = { ttl: "10 minutes", operationTimeout: "1 minute" } as const

/** One direct attempt, whose lease is not renewed. */
const attempt = (service: Service, key: string, ownerId: string, ttl: Duration.Input = "10 minutes") =>
  service.tryAcquire({ key, ownerId, ttl: Duration.fromInputUnsafe(ttl), metadata: {}, willWait: false, budget })

const take = (service: Service, key: string, ownerId: string, ttl?: Duration.Input) =>
  Effect.flatMap(
    attempt(service, key, ownerId, ttl),
    (reply) => reply._tag === "Acquired" ? Effect.succeed(reply) : Effect.die(new Error(`${key} is held`))
  )

const owners = (service: Service, key: string) =>
  Effect.map(service.inspect({ key, budget }), (holders) => holders.map(({ ownerId }) => ownerId))

const release = (service: Service, key: string, ownerId: string, handle: Option.Option<string>) =>
  service.release({ key, ownerId, handle, unanswered: false, budget })

const on = <A, E, R>(service: Service, effect: Effect.Effect<A, E, R>) =>
  Effect.provideService(effect, LockBackend, service)

/** Retries until the key is granted. The laws check how soon that happens. */
const takeOnceFree = (service: Service, key: string, ownerId: string) =>
  Effect.repeat(attempt(service, key, ownerId), {
    schedule: Schedule.spaced("50 millis"),
    until: (reply) => reply._tag === "Acquired"
  })

/** Returns the `LockContended` that `withLock` must fail with. Other errors pass through. */
const refusal = (service: Service, key: string, options?: Parameters<typeof withLock>[1]) =>
  on(service, withLock(key, options)).pipe(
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
    check: (first: Service, second: Service, make: Make) => Effect.Effect<unknown, unknown, Scope.Scope>
  ) => {
    const once = Effect.gen(function*() {
      const namespace = `claim-${++claims}`
      const first = yield* make(namespace)
      yield* check(first, yield* make(namespace), (name) => make(`${namespace}-${name}`))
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
          assert.deepStrictEqual(yield* owners(b, "k"), [lease.ownerId])
          assert.strictEqual((yield* attempt(b, "k", "another"))._tag, "Held")
          assert.strictEqual((yield* refusal(a, "k")).reason, "Self")
        })
    )

    claim("namespaces keep locks apart, also at their release", (a, _, make) =>
      Effect.gen(function*() {
        const other = yield* make("other")
        const mine = yield* take(a, "k", "mine")
        const theirs = yield* take(other, "k", "theirs")
        assert.strictEqual(yield* release(a, "k", "mine", Option.some(mine.handle)), "Released")
        assert.deepStrictEqual(yield* owners(other, "k"), ["theirs"])
        assert.strictEqual(yield* release(other, "k", "theirs", Option.some(theirs.handle)), "Released")
        assert.deepStrictEqual([yield* owners(a, "k"), yield* owners(other, "k")], [[], []])
      }))

    claim(
      "another caller can take an expired lock, and the old holder can't renew or release it",
      (a, b) =>
        Effect.gen(function*() {
          const { handle } = yield* take(a, "k", "dead", backend.ttl)
          yield* takeOnceFree(b, "k", "heir")
          assert.deepStrictEqual(yield* owners(b, "k"), ["heir"])
          const renewed = yield* a.renew({ key: "k", ownerId: "dead", handle, ttl: backend.ttl, budget })
          assert.deepStrictEqual(renewed, { _tag: "Lost", reason: "Taken" })
          assert.strictEqual(yield* release(a, "k", "dead", Option.some(handle)), "NotHeld")
          assert.deepStrictEqual(yield* owners(b, "k"), ["heir"])
        })
    )

    claim("renewals keep a lock beyond its ttl", (a, b) =>
      Effect.gen(function*() {
        // Long enough for two renewals, even if the machine stalls for a second.
        const ttl = Duration.max(backend.ttl, Duration.seconds(4))
        const lease = yield* on(a, withLock("k", { ttl }))
        const until = performance.now() + 1.5 * Duration.toMillis(ttl)
        while (performance.now() < until) {
          const reply = yield* attempt(b, "k", "another")
          // After the attempt, so that a lease that expired during a stall makes the test run again.
          yield* lease.check
          assert.strictEqual(reply._tag, "Held")
          yield* Effect.sleep("200 millis")
        }
      }))

    claim("a release by another owner id returns NotHeld, and frees nothing", (a, b) =>
      Effect.gen(function*() {
        yield* take(a, "k", "holder")
        assert.strictEqual(yield* release(b, "k", "another", Option.none()), "NotHeld")
        assert.strictEqual(yield* release(b, "free", "another", Option.none()), "NotHeld")
        assert.deepStrictEqual(yield* owners(b, "k"), ["holder"])
      }))

    claim("the lock is held until its scope closes, however that ends", (a, b) =>
      Effect.gen(function*() {
        for (const end of [Effect.void, Effect.fail("error"), Effect.die("defect"), Effect.interrupt]) {
          const observed = yield* Deferred.make<ReadonlyArray<string>>()
          const work = Effect.gen(function*() {
            const lease = yield* withLock("k", patient)
            yield* Deferred.succeed(observed, [lease.ownerId])
            assert.deepStrictEqual(yield* owners(b, "k"), [lease.ownerId])
            return yield* end
          })
          yield* Effect.exit(on(a, Effect.scoped(work)))
          assert.lengthOf(yield* Deferred.await(observed), 1)
          assert.deepStrictEqual(yield* owners(b, "k"), [])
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
        const [holder] = yield* b.inspect({ key: "k", budget })
        assert.strictEqual(holder?.ownerId, lease.ownerId)
        assert.isAbove(yield* expiry, before + 100)
      }))

    claim("a renewal returns Taken after another caller has acquired the lock", (a, b) =>
      Effect.gen(function*() {
        const { handle } = yield* take(a, "k", "old")
        assert.strictEqual(yield* release(a, "k", "old", Option.some(handle)), "Released")
        yield* take(b, "k", "new")
        const renewed = yield* a.renew({ key: "k", ownerId: "old", handle, ttl: Duration.minutes(1), budget })
        assert.deepStrictEqual(renewed, { _tag: "Lost", reason: "Taken" })
        assert.deepStrictEqual(yield* owners(b, "k"), ["new"])
      }))

    claim("a renewal of a lock that was never acquired returns Gone", (a, b) =>
      Effect.gen(function*() {
        const { handle } = yield* take(a, "other", "somebody")
        const renewed = yield* a.renew({ key: "k", ownerId: "nobody", handle, ttl: Duration.minutes(1), budget })
        assert.deepStrictEqual(renewed, { _tag: "Lost", reason: "Gone" })
        assert.deepStrictEqual(yield* owners(b, "k"), [])
      }))

    claim(
      "a waiter gives up when its wait is over, with no more attempts than its schedule allows",
      (a, b) =>
        Effect.gen(function*() {
          yield* take(b, "k", "holder")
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
          yield* take(b, "k", "holder")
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
          yield* take(b, "Invoices/2026-11", "somebody")
          const error = yield* refusal(a, "Invoices/2026-11", { wait: 0 })
          assert.include(error.message, "\"Invoices/2026-11\"")
          if (a.list === undefined) return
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
          for (const key of ["job.1", "job.2", "job", "Job", "job.", "job.lock"]) yield* take(a, key, `of ${key}`)
          yield* take(yield* make("a-b"), "c", "one")
          yield* take(yield* make("a"), "b-c", "two")
        })
    )

    claim(
      "a release never frees another holder's lock, even with a handle that was once valid",
      (a, b) =>
        Effect.gen(function*() {
          const { handle } = yield* take(a, "k", "old")
          yield* release(a, "k", "old", Option.some(handle))
          yield* take(b, "k", "new")
          for (const which of [Option.some(handle), Option.none()]) {
            assert.strictEqual(yield* release(a, "k", "old", which), "NotHeld")
          }
          assert.deepStrictEqual(yield* owners(a, "k"), ["new"])
        })
    )

    claim("the time of the requests counts towards the wait", (a, b) =>
      Effect.gen(function*() {
        yield* take(b, "k", "holder")
        // Each request takes 200 ms. sherlock sends sixteen of them within a timeout of one second.
        const slow = yield* LockBackend.make({
          ...a,
          tryAcquire: (request) => Effect.delay(a.tryAcquire(request), "200 millis")
        })
        const schedule = Schedule.spaced("1 millis")
        const error = yield* refusal(slow, "k", { wait: "1 second", schedule })
        assert.isAtMost(error.attempts, 6)
      }))

    claim(
      "after a lost reply, the next attempt recognises its grant, and a caller that gives up releases it",
      (a, b) =>
        Effect.gen(function*() {
          let sent = 0
          const lossy = yield* LockBackend.make({
            ...a,
            tryAcquire: (request) =>
              Effect.flatMap(
                a.tryAcquire(request),
                (reply) => sent++ === 0 ? Effect.fail(noAnswer(request.key)) : Effect.succeed(reply)
              )
          })
          const key = yield* Effect.scoped(Effect.map(on(lossy, withLock("k", patient)), (l) => l.key))
          assert.deepStrictEqual([key, sent, yield* owners(b, "k")], ["k", 2, []])
          // This one gives up right after the lost reply.
          sent = 0
          const caller = yield* Effect.forkChild(Effect.scoped(on(lossy, withLock("gone", patient))), immediately)
          yield* Effect.suspend(() => sent > 0 ? Effect.void : Effect.fail("not yet")).pipe(
            Effect.retry(Schedule.spaced("5 millis"))
          )
          yield* Fiber.interrupt(caller)
          assert.deepStrictEqual(yield* owners(b, "gone"), [])
        })
    )
  })
})

const noAnswer = (key: string) =>
  new LockBackendError({ backend: "lossy", operation: "acquire", key, reason: new Unreachable({ detail: "reset" }) })
