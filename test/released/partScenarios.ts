/**
 * A released version without parts shares a key with permits and readers of this version, which run in this process.
 */
import { assert } from "@effect/vitest"
import { Context, Effect, Fiber, Logger, Option, Schedule, Scope } from "effect"
import { type Lease, Lock, LockBackend, Permits } from "effect-lock"
import { Redis as Driver } from "ioredis"
import { connect } from "../support/connect.ts"
import { databaseOf } from "../support/released/stores.ts"
import type { Version } from "../support/released/versions.ts"
import { until } from "../support/until.ts"

interface At {
  readonly url: string
  readonly key: string
}

type Scenario = (at: At, old: Version) => Effect.Effect<void, unknown, LockBackend | Scope.Scope>

const options = { ttl: 600_000, wait: 600_000 }

const permits = ({ key }: At, limit: number) => Permits.make(key, limit, options)

/** Takes a part in a separate scope, so that a scenario can take several parts of one lock. */
const take = <E>(taken: Effect.Effect<Lease, E, LockBackend | Scope.Scope>) =>
  Effect.flatMap(Effect.scope, (scope) => Effect.flatMap(Scope.fork(scope), (own) => Scope.provide(taken, own)))

/** Retries, because a call may time out on a busy machine. */
const withRetries = <A, E extends { readonly _tag: string }, R>(self: Effect.Effect<A, E, R>) =>
  Effect.retry(self, { schedule: Schedule.spaced(200), times: 100, while: ({ _tag }) => _tag === "LockBackendError" })

const isKept = (lease: Lease) => Effect.isSuccess(withRetries(lease.renew))

/** One attempt by the old version, which keeps the lock if it gets it. */
const tryOf = (old: Version, at: At) =>
  old.send("verb", { ...at, verb: "tryAcquire", ownerId: crypto.randomUUID(), ttl: options.ttl })

/** The length of a lock's queue, or `undefined` on a backend without a queue. */
const queueOf = ({ key, url }: At): Effect.Effect<Effect.Effect<number> | undefined, unknown, Scope.Scope> =>
  Effect.gen(function*() {
    if (url.startsWith("redis:")) {
      const driver = yield* Effect.acquireRelease(
        Effect.sync(() => new Driver(url.replace(/\?.*/, ""))),
        (driver) => Effect.sync(() => driver.disconnect())
      )
      return Effect.promise(() => driver.zcard(`lock:app:{${key}}:q`))
    }
    if (!url.includes("wakeUp=listen")) return undefined
    const sql = yield* databaseOf(url)!
    const rows = sql<{ readonly queue: string }>`SELECT queue FROM effect_lock WHERE name = ${key}`
    return Effect.map(Effect.orDie(rows), ([row]) => row?.queue.split("|").filter(Boolean).length ?? 0)
  })

const waitsForParts: Scenario = (at, old) =>
  Effect.gen(function*() {
    const before = yield* old.send("take", { ...at, ...options })
    yield* old.send("give", at)
    const parts = [yield* take(permits(at, 3).takeScoped(2)), yield* take(Lock.withReadLock(at.key, options))]
    const waiting = yield* Effect.forkScoped(old.send("take", { ...at, ...options }))
    for (const part of parts) {
      assert.strictEqual((yield* tryOf(old, at)).said, "Held", "the old version gets in beside a part")
      assert.isTrue(yield* isKept(part), "a try of the old version ends a part")
      assert.isUndefined(waiting.pollUnsafe(), "the old version that waits gets in beside a part")
      yield* part.release
    }
    const after = yield* Fiber.join(waiting)
    assert.isTrue(BigInt(after.token!) > BigInt(before.token!), "its token after the parts is no larger than before")
    assert.strictEqual(yield* old.send("give", at), "Held")
  })

const keepsPartsOut: Scenario = (at, old) =>
  Effect.gen(function*() {
    yield* old.send("take", { ...at, ...options })
    const refusals = [
      yield* withRetries(permits(at, 3).withPermitsIfAvailable(1)(Effect.void)),
      yield* withRetries(Lock.guardReadIfAvailable(Effect.void, at.key))
    ]
    assert.isTrue(refusals.every(Option.isNone), "a part is given beside the old version")
    const queue = yield* queueOf(at)
    const waiting = yield* Effect.forEach(
      [permits(at, 3).takeScoped(1), permits(at, 3).takeScoped(1), Lock.withReadLock(at.key, options)],
      (taken) => Effect.forkScoped(take(taken), { startImmediately: true })
    )
    if (queue !== undefined) yield* until("a part is waited for", Effect.map(queue, (count) => count > 0))
    assert.strictEqual((yield* old.send("inspect", at)).length, 1)
    assert.isTrue(waiting.every((fiber) => fiber.pollUnsafe() === undefined), "a waiting caller gets in beside it")
    assert.strictEqual(yield* old.send("give", at), "Held")
    // None is released, so all three hold together.
    for (const part of yield* Effect.forEach(waiting, Fiber.join)) assert.isTrue(yield* isKept(part))
    assert.strictEqual((yield* tryOf(old, at)).said, "Held")
  })

const waitsBetweenParts: Scenario = (at, old) =>
  Effect.gen(function*() {
    const all = yield* take(permits(at, 2).takeScoped(2))
    const queue = yield* queueOf(at)
    const inside = new Set<string>()
    const work = Effect.fnUntraced(function*(name: string) {
      inside.add(name)
      assert.isTrue(inside.size === 1 || !inside.has("old"), `${[...inside].join(" and ")} hold together`)
      assert.strictEqual(yield* all.state, "Released", `${name} gets in before there is room`)
      yield* Effect.sleep("100 millis")
      inside.delete(name)
    })
    // Each caller gets a separate backend, as a process would: callers of one backend share one queue entry.
    const part = (name: string) => Effect.scoped(on(at.url)(permits(at, 2).withPermit(work(name))))
    const whole = Effect.gen(function*() {
      yield* old.send("take", { ...at, ...options })
      yield* work("old")
      assert.strictEqual(yield* old.send("give", at), "Held")
    })
    const waiting = []
    for (const caller of [part("first"), whole, part("last")]) {
      const fiber = yield* Effect.forkScoped(caller)
      const count: number = waiting.push(fiber)
      if (queue === undefined) continue
      const isInLine = until(`${count} wait`, Effect.map(queue, (length) => length === count))
      // A caller that fails shows its own error.
      yield* Effect.raceFirst(isInLine, Fiber.join(fiber))
    }
    yield* all.release
    yield* Effect.forEach(waiting, Fiber.join)
  })

const operates: Scenario = (at, old) =>
  Effect.gen(function*() {
    const parts = [yield* take(permits(at, 2).takeScoped(1)), yield* take(permits(at, 2).takeScoped(1))]
    const shown = yield* old.send("inspect", at)
    assert.isNotEmpty(shown, "the old version shows the lock as free")
    assert.isTrue((yield* old.send("list", at)).includes(at.key), "the old version does not list the lock")
    for (const now of [false, true]) {
      for (const { ownerId } of [...parts, ...shown]) yield* old.send("break", { ...at, ownerId, now })
      for (const part of parts) assert.isTrue(yield* isKept(part), "the old version ends a part")
      assert.strictEqual((yield* tryOf(old, at)).said, "Held", "the old version gets in after its break")
    }
    for (const part of parts) yield* part.release
    yield* old.send("take", { ...at, ...options })
    yield* old.send("give", at)
  })

/** Provides a backend of this version that lives as long as the scope. */
const on = (url: string) => <A, E, R>(self: Effect.Effect<A, E, R>) =>
  Effect.flatMap(
    connect(url),
    (context) => Effect.provideService(Effect.scoped(self), LockBackend, Context.get(context, LockBackend))
  )

const scenarios: Readonly<Record<string, Scenario>> = {
  "is refused while parts are held, and gets the lock afterwards": waitsForParts,
  "excludes parts, which are granted together after its release": keepsPartsOut,
  "gets the lock between two callers that wait for parts": waitsBetweenParts,
  "shows and lists a lock of parts as held, and can't break it": operates
}

/** Each `name` completes a sentence that begins with the released version. */
export const besideParts = Object.entries(scenarios).map(([name, scenario], index) => ({
  name,
  run: (url: string, place: string, old: Version) =>
    on(url)(scenario({ url, key: `parts-${place}-${index}` }, old)).pipe(Effect.provide(Logger.layer([])))
}))
