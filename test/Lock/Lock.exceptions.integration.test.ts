/**
 * A program's tracer, logger, metrics, clock, randomness, schedule, observers and options may throw. One run counts
 * the calls of each, and is then repeated with each call throwing in turn. Another lease in the same context must still
 * be renewed, report its loss in time, and be released. No state may be left behind.
 */
import { assert, describe, it } from "@effect/vitest"
import {
  Clock,
  Context,
  Duration,
  Effect,
  Exit,
  Fiber,
  Logger,
  Metric,
  Option,
  Random,
  Schedule,
  Scope,
  Stream,
  Tracer
} from "effect"
import { Lock, LockBackend, type LockOptions, withLock } from "effect-lock"
import * as Memory from "effect-lock/layers/Memory"
import { TestClock } from "effect/testing"
import { immediately } from "../support/immediately.ts"
import { sized } from "../support/size.ts"
import { hold, steal, unreachable } from "../support/stubBackend.ts"

const kinds = ["tracer", "span", "logger", "metric", "clock", "random", "schedule", "observer", "options"] as const
type Kind = (typeof kinds)[number]

/** Which call throws: the n-th of a kind, or all from it on. */
interface Fault {
  readonly kind: Kind
  readonly call: number
  readonly forGood: boolean
}

class Supplied {
  readonly calls = new Map<Kind, number>(kinds.map((kind) => [kind, 0]))
  armed = false
  private readonly fault: Fault | undefined

  constructor(fault?: Fault) {
    this.fault = fault
  }

  called(kind: Kind): void {
    if (!this.armed) return
    const call = this.calls.get(kind)! + 1
    this.calls.set(kind, call)
    const { fault } = this
    if (fault?.kind !== kind) return
    if (call === fault.call || (fault.forGood && call > fault.call)) throw new Error(`${kind} throws at call ${call}`)
  }

  /** Wraps `object` so that each method call, or each read of a property, counts as a call. */
  watched<A extends object>(kind: Kind, object: A, of: "methods" | "properties"): A {
    return new Proxy(object, {
      get: (target, name) => {
        const value: unknown = Reflect.get(target, name)
        if (of === "properties") {
          this.called(kind)
          return value
        }
        if (typeof value !== "function") return value
        return (...args: ReadonlyArray<unknown>) => {
          this.called(kind)
          return Reflect.apply(value, target, args)
        }
      }
    })
  }

  context(clock: Clock.Clock): Context.Context<never> {
    const tracer = Tracer.make({
      span: (options) => this.watched("span", new Tracer.NativeSpan(options), "methods")
    })
    return Context.make(Tracer.Tracer, this.watched("tracer", tracer, "methods")).pipe(
      Context.add(Clock.Clock, this.watched("clock", clock, "methods")),
      Context.add(Random.Random, this.watched("random", seeded, "methods")),
      Context.add(Metric.MetricRegistry, this.watched("metric", new Map(), "methods")),
      Context.add(Logger.CurrentLoggers, new Set([Logger.make(() => this.called("logger"))]))
    ) as Context.Context<never>
  }

  schedule = Schedule.fromStep(Effect.sync(() => () =>
    Effect.sync((): [unknown, Duration.Duration] => {
      this.called("schedule")
      return [undefined, Duration.millis(200)]
    })
  ))

  options(options: LockOptions): LockOptions {
    const metadata = this.watched("options", { job: "nightly" }, "properties")
    return this.watched("options", { ...options, metadata, schedule: this.schedule }, "properties")
  }
}

let drawn = 0
const seeded = {
  nextDoubleUnsafe: () => (drawn = (drawn * 16_807 + 11) % 2_147_483_647) / 2_147_483_647,
  nextIntUnsafe: () => 4
}

const budget = Duration.seconds(1)

/**
 * A caller waits for a lock, works under it through an outage of its renewals, loses it, takes it again and releases
 * it. Meanwhile `beside` is held in the same context and `apart` in a healthy one, and both are lost at the end.
 * `third` is released at the end.
 */
const run = (fault?: Fault) =>
  Effect.gen(function*() {
    const clock = yield* Clock.Clock
    const store = Memory.makeStoreUnsafe({ clock })
    const real = yield* Memory.make({ store })
    let down = false
    const scope = yield* Scope.make()
    const service = yield* Scope.provide(
      LockBackend.make({
        ...real,
        renew: (request) => down && request.key === "mine" ? Effect.fail(unreachable("renew")) : real.renew(request)
      }),
      scope
    )
    const supplied = new Supplied(fault)
    const withTimeout = <A, E>(self: Effect.Effect<A, E>): Effect.Effect<A, E> =>
      Effect.updateContext(self, (context: Context.Context<never>) => Context.merge(context, supplied.context(clock)))
    const forever = (key: string) =>
      Lock.guard(Effect.never, key, { ttl: "10 seconds" }).pipe(Effect.provideService(LockBackend, service))
    const holderOf = (key: string) => Effect.map(real.inspect({ key, budget }), (holders) => holders[0])

    yield* TestClock.adjust(0)
    const beside = yield* Effect.forkChild(withTimeout(forever("beside")), immediately)
    const apart = yield* Effect.forkChild(forever("apart"), immediately)
    const third = yield* Effect.forkChild(withTimeout(forever("third")), immediately)
    const other = yield* hold(real, "mine", "other")
    supplied.armed = true

    const work = Effect.scoped(Effect.gen(function*() {
      const lease = yield* withLock("mine", supplied.options({ ttl: "10 seconds" }))
      const changes = yield* Effect.forkChild(
        Stream.runForEach(lease.changes, () => Effect.sync(() => supplied.called("observer")))
      )
      const observed = yield* Effect.forkChild(lease.guard(Effect.never), immediately)
      observed.addObserver(() => supplied.called("observer"))
      yield* Effect.exit(Fiber.join(observed))
      yield* Fiber.interrupt(changes)
    })).pipe(Effect.provideService(LockBackend, service))
    const first = yield* Effect.forkChild(withTimeout(work), immediately)
    yield* TestClock.adjust("1 second")
    yield* other.release
    yield* TestClock.adjust("5 seconds")
    down = true
    yield* TestClock.adjust("8 seconds")
    down = false
    yield* TestClock.adjust("5 seconds")
    if ((yield* holderOf("mine")) !== undefined) yield* steal(real, "mine")
    yield* TestClock.adjust("20 seconds")
    const stolen = yield* holderOf("mine")
    if (stolen?.ownerId === "thief") {
      yield* real.break!({ key: "mine", ownerId: "thief", now: true, budget })
    }
    yield* TestClock.adjust("20 seconds")
    const again = yield* Effect.forkChild(
      withTimeout(
        Lock.guard(Effect.sleep("4 seconds"), "mine", supplied.options({ ttl: "10 seconds", wait: "5 seconds" })).pipe(
          Effect.provideService(LockBackend, service)
        )
      ),
      immediately
    )
    yield* TestClock.adjust("30 seconds")

    const what = fault === undefined ? "nothing throws" : JSON.stringify(fault)
    const leftoverHolder = yield* holderOf("mine")
    assert.isUndefined(leftoverHolder, `${what}: the lock is left held`)
    // Effect skips a fiber's later observers after one throws, so the parent never sees that fiber end.
    const ended = fault?.kind === "observer" ? [again] : [first, again]
    for (const fiber of ended) assert.isDefined(fiber.pollUnsafe(), `${what}: a caller hangs`)
    for (const [key, fiber] of [["beside", beside], ["apart", apart]] as const) {
      assert.isUndefined(fiber.pollUnsafe(), `${what}: ${key} has ended`)
      const holder = yield* holderOf(key)
      assert.isDefined(holder, `${what}: ${key} was not renewed`)
      yield* steal(real, key)
      yield* TestClock.adjust("10 seconds")
      const exit = fiber.pollUnsafe()
      const error = exit === undefined ? Option.none() : Exit.findErrorOption(exit)
      assert.isTrue(
        Option.isSome(error) && error.value._tag === "LockLost" && error.value.reason === "Taken",
        `${what}: ${key} did not fail with LockLost`
      )
    }
    assert.isDefined(yield* holderOf("third"), `${what}: the third lease was not renewed`)
    third.interruptUnsafe()
    yield* TestClock.adjust("1 second")
    assert.isUndefined(yield* holderOf("third"), `${what}: the third lease was not released`)
    yield* Scope.close(scope, Exit.void)
    const state = service.slot.state as unknown as {
      readonly queues: ReadonlyMap<string, unknown>
      readonly grants: ReadonlySet<unknown>
      readonly acquiring: number
      readonly timerEntries: number
    }
    const rest = [state.queues.size, state.grants.size, state.acquiring, state.timerEntries]
    assert.deepStrictEqual(rest, [0, 0, 0, 0], `${what}: queues, leases, acquisitions, timer entries`)
    return supplied.calls
  })

const quiet = Effect.provideService(Logger.CurrentLoggers, new Set())
/** Of kinds that are called by the hundred, a sample has every 17th call. */
const maxCalls = sized({ whole: Infinity, sample: 60 })

describe("exceptions from the services and options of a program", () => {
  for (const kind of kinds) {
    it.effect(`leases survive if the ${kind} throws at one call, or from that call on`, () =>
      Effect.gen(function*() {
        const calls = (yield* run()).get(kind)!
        assert.isAbove(calls, 0, `${kind} is never called`)
        const every = calls > maxCalls ? 17 : 1
        for (let call = 1; call <= calls; call += every) {
          yield* run({ kind, call, forGood: false })
          // The time of a clock that is broken for good is the platform's, which this test's does not follow.
          if (kind !== "clock") yield* run({ kind, call, forGood: true })
        }
      }).pipe(quiet))
  }
})
