/** Messages that are the same on every backend: contention, lost leases, invalid requests and broken backends. */
import { Duration, Effect, Exit, Fiber, Layer, Option, Schedule, Scope, Stream } from "effect"
import { Fence, Flight, type Lease, Lock, LockBackend, type LockOptions, Once, Permits, withLock } from "effect-lock"
import { TestClock } from "effect/testing"
import { immediately } from "../../support/immediately.ts"
import { logged } from "../../support/logged.ts"
import { backend, hold, steal, unreachable } from "../../support/stubBackend.ts"
import { type Entry, key, metadata, type Section } from "./Section.ts"

const errorOf = <A, E>(exit: Exit.Exit<A, E>) => Option.getOrThrow(Exit.findErrorOption(exit)) as { message: string }

type Saying = Effect.fn.Return<Section, unknown, Scope.Scope>

const work = Effect.sleep("10 minutes")

/** The error of `call` after `duration` has passed. */
const errorAfter = <A, E>(call: Effect.Effect<A, E>, duration: Duration.Input = "1 minute") =>
  Effect.gen(function*() {
    const caller = yield* Effect.forkChild(Effect.exit(call), immediately)
    yield* TestClock.adjust(duration)
    return errorOf(yield* Fiber.join(caller))
  })

export const contention: Effect.Effect<Section, never, Scope.Scope> = Effect.gen(function*(): Saying {
  const { provide, real } = yield* backend()
  yield* TestClock.adjust(0)
  const guardWith = (options: LockOptions) => Lock.guard(work, key, options).pipe(provide)
  yield* Effect.forkChild(guardWith({ metadata }), immediately)
  yield* TestClock.adjust("5 seconds")
  const local: ReadonlyArray<Entry> = [
    [
      "another caller in the same process has it, and the wait is over",
      yield* errorAfter(guardWith({ wait: "10 seconds" }))
    ],
    ["the same, without waiting", yield* errorAfter(guardWith({ wait: 0 }))],
    ["the schedule has ended", yield* errorAfter(guardWith({ schedule: Schedule.recurs(2) }))],
    ["too many callers are waiting", yield* errorAfter(guardWith({ maxWaiters: 0 }))]
  ]
  const itself = yield* errorAfter(
    Effect.scoped(Effect.andThen(withLock("itself"), withLock("itself"))).pipe(provide)
  )
  yield* hold(real, "elsewhere", "batch-7")
  const patient = { wait: "2 seconds", schedule: Schedule.spaced("500 millis") } as const
  const elsewhere = yield* errorAfter(Lock.guard(work, "elsewhere", patient).pipe(provide))
  const otherLibrary = { ownerId: "another-library", metadata: { redisKey: "mutex:shared" } }
  const unknown = { since: Option.none(), remaining: Option.none(), fencingToken: Option.none() }
  const sharing = yield* backend(() => ({
    tryAcquire: () =>
      Effect.succeed({ _tag: "Held", holders: [{ ...otherLibrary, ...unknown }], retryAfter: Option.none() })
  }))
  const foreign = yield* errorAfter(Lock.guard(work, "shared", { wait: 0 }).pipe(sharing.provide), 0)
  const flight = Flight.make({
    read: () => Effect.succeedNone,
    compute: () => Effect.void,
    write: () => Effect.void
  })
  const flown = yield* errorAfter(
    Effect.scoped(Effect.flatMap(flight, ({ get }) => Lock.guard(get("rates"), "rates"))).pipe(provide)
  )
  return [
    ...local,
    ["the caller already holds it", itself],
    ["another process has it", elsewhere],
    ["another library has it", foreign],
    ["a flight without a name waits for its caller", flown]
  ]
}).pipe(Effect.orDie)

/** Errors of permits and read locks. */
export const parts: Effect.Effect<Section, never, Scope.Scope> = Effect.gen(function*(): Saying {
  const { provide } = yield* backend()
  const without = yield* backend((real) => ({ name: "etcd", capabilities: { ...real.capabilities, parts: false } }))
  const exports = Permits.make("exports", 5, { wait: "10 seconds" })
  yield* TestClock.adjust(0)
  yield* exports.takeScoped(4).pipe(provide)
  const lease = yield* Lock.withReadLock("index").pipe(provide)
  yield* Lock.withReadLock("index").pipe(provide)
  const refused = <A, E>(call: Effect.Effect<A, E, LockBackend>) => errorAfter(provide(call), "11 seconds")
  return [
    ["too few permits are free", yield* refused(exports.withPermits(2)(work))],
    ["a writer gives up waiting for readers", yield* refused(Lock.guard(work, "index", { wait: "10 seconds" }))],
    ["a reader asks to write", yield* refused(Lock.guardRead(Lock.guard(work, "index"), "index"))],
    ["more permits than the limit", yield* refused(exports.withPermits(6)(work))],
    ["an invalid limit", yield* refused(Permits.make("exports", 0).withPermit(work))],
    ["a reader asks for a cooldown", yield* refused(Lock.guardRead(work, "index", { restFor: "1 minute" }))],
    ["a reader asks for a fencing token", yield* Effect.flip(Fence.of(lease))],
    ["the backend has no parts", yield* errorAfter(without.provide(exports.withPermit(work)), 0)]
  ]
}).pipe(Effect.orDie)

/** Guarded work that is under way when `happens`. */
const losing = (
  happens: (made: Effect.Success<ReturnType<typeof backend>>) => Effect.Effect<unknown, unknown>,
  options: LockOptions = {},
  replace: Parameters<typeof backend>[0] = () => ({})
) =>
  Effect.gen(function*() {
    const made = yield* backend(replace)
    yield* TestClock.adjust(0)
    const caller = yield* Effect.forkChild(Effect.exit(Lock.guard(work, key, options).pipe(made.provide)), immediately)
    yield* Effect.orDie(happens(made))
    yield* TestClock.adjust("1 minute")
    return errorOf(yield* Fiber.join(caller))
  })

const silent = () => ({ renew: () => Effect.fail(unreachable("renew", key)) })

export const loss: Effect.Effect<Section, never, Scope.Scope> = Effect.gen(function*() {
  const released = yield* Effect.gen(function*() {
    const { provide } = yield* backend()
    const lease = yield* withLock(key).pipe(provide)
    yield* lease.release
    return yield* Effect.flip(lease.check)
  })
  const closed = yield* Effect.gen(function*() {
    const scope = yield* Scope.make()
    const { service } = yield* Scope.provide(backend(), scope)
    const lease = yield* withLock(key).pipe(Effect.provideService(LockBackend, service))
    yield* Scope.close(scope, Exit.void)
    return yield* Effect.flip(lease.check)
  })
  const broken = ({ real }: Effect.Success<ReturnType<typeof backend>>) =>
    Effect.gen(function*() {
      const budget = Duration.seconds(1)
      const [holder] = yield* real.inspect({ key, budget })
      yield* real.break!({ key, ownerId: holder!.ownerId, now: true, budget })
    })
  const unguarded = yield* Effect.gen(function*() {
    const made = yield* backend()
    const layers = Layer.merge(Layer.effectDiscard(withLock(key)), Layer.empty)
    const work = Effect.andThen(broken(made), TestClock.adjust("1 minute"))
    return (yield* logged(made.provide(Effect.provide(work, layers)))).lines.join("\n")
  })
  const atRelease = yield* Effect.flatMap(backend(), (made) => Effect.flip(made.provide(Lock.guard(broken(made), key))))
  return [
    ["no renewal was answered until the ttl was over", yield* losing(() => Effect.void, {}, silent)],
    ["it is not renewed", yield* losing(() => Effect.void, { renewEvery: false })],
    ["it was held for its maxHold", yield* losing(() => Effect.void, { maxHold: "20 seconds" })],
    ["another holder has it now", yield* losing(({ real }) => steal(real, key))],
    ["an operator broke it, or the server forgot it", yield* losing(broken)],
    ["it was already released", released],
    ["the layer was already closed", closed],
    ["only its release found the lock gone", atRelease],
    ["the log line if it was taken in a merged layer", unguarded]
  ] as const
}).pipe(Effect.orDie)

/** A resource refuses a fencing token, which also ends the lease. */
export const fences: Effect.Effect<Section, never, Scope.Scope> = Effect.gen(function*(): Saying {
  const { provide } = yield* backend((real) => ({ name: "redis", tryAcquire: real.tryAcquire }))
  const shown = (value: bigint, ownerId: string, name = "redis") => ({ value, ownerId, backend: name })
  const refused = (token: Fence.Token, seen: Fence.Token) => Effect.flip(Fence.reject("ledger", token, seen))
  const lease = yield* withLock(key).pipe(provide)
  yield* Effect.flip(Fence.reject("ledger", yield* Fence.of(lease), shown(42n, "batch-8")))
  const none = { key, ownerId: "batch-7", fencingToken: Option.none() } as Lease
  return [
    ["a later holder has taken over", yield* refused(shown(41n, "batch-7"), shown(42n, "batch-8"))],
    ["two holders have the same number", yield* refused(shown(42n, "batch-7"), shown(42n, "batch-8"))],
    ["the locks have moved", yield* refused(shown(6n, "batch-9", "etcd"), shown(42n, "batch-8"))],
    ["the lease that was refused", yield* Effect.flip(lease.check)],
    ["the backend has no fencing tokens", yield* Effect.flip(Fence.of(none))],
    ["the register does not answer", new Fence.RegisterError({ resource: "ledger", cause: new Error("ECONNRESET") })]
  ]
}).pipe(Effect.orDie)

/** A step of `Once` that was done differently, or that failed. */
export const steps: Effect.Effect<Section, never, Scope.Scope> = Effect.gen(function*(): Saying {
  const { provide } = yield* backend()
  const stored = new Map([["settings", "dark"]])
  const store = {
    get: (name: string) => Effect.sync(() => stored.get(name)),
    set: (name: string, text: string) => Effect.sync(() => stored.set(name, text))
  }
  const run = (key: string, fingerprint: string, work: Effect.Effect<void, string> = Effect.void) =>
    Effect.exit(Once.run(key, Once.marks(store, { fingerprint, ifFailed: "stop" }).step(key, () => work)).pipe(provide))
  yield* run(key, "v3")
  yield* run("Rates", "v3", Effect.fail("no space left"))
  return [
    ["it was done as another version", errorOf(yield* run(key, "v4"))],
    ["it failed before", errorOf(yield* run("Rates", "v3"))],
    ["something else has its name", errorOf(yield* run("settings", "v3"))]
  ]
}).pipe(Effect.orDie)

const wrong: ReadonlyArray<readonly [situation: string, key: unknown, options?: unknown]> = [
  ["an empty key", ""],
  ["a key that is not a string", undefined],
  ["a key with a line break", "invoices\n2026"],
  ["a key that is too long", "x".repeat(600)],
  ["a ttl that is too short for the backend, or meant as seconds", key, { ttl: 30 }],
  ["a ttl of more than a day", key, { ttl: "2 days" }],
  ["an invalid duration", key, { ttl: "30s" }],
  ["an invalid wait", key, { wait: null }],
  ["renewals that come too late", key, { ttl: "10 seconds", renewEvery: "9 seconds" }],
  ["an operation timeout that is too long for the ttl", key, { operationTimeout: "20 seconds" }],
  ["metadata that is not text", key, { metadata: { pid: 5 } }],
  ["metadata that is too long", key, { metadata: { log: "x".repeat(5000) } }],
  ["an invalid schedule", key, { schedule: "1 second" }],
  ["an unknown option", key, { timeout: "10 seconds" }],
  ["an option that is misspelt", key, { renewEvry: "10 seconds" }]
]

/** Accepted, with a line in the log. */
const odd: ReadonlyArray<readonly [situation: string, options: object]> = [
  ["renewals that come too often", { renewEvery: 10 }],
  ["a maxHold that is too short", { maxHold: "1 millis" }]
]

export const requests: Effect.Effect<Section, never, Scope.Scope> = Effect.gen(function*(): Saying {
  const { provide } = yield* backend()
  const locked = yield* Effect.forEach(wrong, ([situation, key, options]) =>
    Effect.map(
      Effect.flip(Effect.scoped(withLock(key as string, options as LockOptions)).pipe(provide)),
      (error): Entry => [situation, error]
    ))
  const noOwner = yield* Effect.flip(Lock.break(key, "").pipe(provide))
  const noList = yield* Effect.flip(Lock.guardAll(work, key).pipe(provide))
  const warned = yield* Effect.forEach(odd, ([situation, options]) =>
    Effect.map(
      logged(Effect.scoped(withLock(key, options)).pipe(provide)),
      ({ lines }): Entry => [situation, lines.join("\n")]
    ))
  return [
    ...locked,
    ["breaking a lock with an empty owner id", noOwner],
    ["one key where a list is wanted", noList],
    ...warned
  ]
}).pipe(Effect.orDie)

/** Errors and log lines about a backend that misbehaves. */
export const backends: Effect.Effect<Section, never, Scope.Scope> = Effect.gen(function*() {
  const asked = (replace: Parameters<typeof backend>[0]) =>
    Effect.flatMap(backend(replace), ({ provide }) => errorAfter(Lock.guard(work, key, { wait: 0 }).pipe(provide)))
  const { provide, service } = yield* backend((real) => ({
    list: undefined,
    capabilities: { ...real.capabilities, drain: false }
  }))
  yield* TestClock.adjust(0)
  const scope = yield* Scope.make()
  const closed = yield* Scope.provide(backend(), scope)
  yield* Scope.close(scope, Exit.void)
  const copy = Effect.provideService(LockBackend, { ...service })
  const failing = yield* backend(() => ({ ...silent(), release: () => Effect.fail(unreachable("release", key)) }))
  const { lines } = yield* logged(errorAfter(Lock.guard(work, key).pipe(failing.provide), "2 minutes"))
  return [
    ["it does not answer", yield* asked(() => ({ tryAcquire: () => Effect.never }))],
    ["it throws", yield* asked(() => ({ tryAcquire: () => Effect.die(new Error("bug")) }))],
    ["it returns an invalid reply", yield* asked(() => ({ tryAcquire: () => Effect.succeed({} as never) }))],
    ["its layer is closed", yield* errorAfter(Lock.guard(work, key).pipe(closed.provide))],
    ["it is a copy", yield* errorAfter(Lock.guard(work, key).pipe(copy))],
    ["it can't list", yield* errorAfter(Stream.runDrain(Lock.list()).pipe(provide))],
    ["it can't drain", yield* errorAfter(Lock.break(key, "batch-7").pipe(provide))],
    ...lines.map((line): Entry => ["a log line while no renewal is answered", line])
  ]
})
