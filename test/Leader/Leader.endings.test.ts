/** How a term ends, at any moment: there are never two leaders, and never none for long. */
import { assert, describe, it } from "@effect/vitest"
import { Effect, Exit, Fiber, Scheduler, Scope, Stream } from "effect"
import { Leader, Lock, LockBackend } from "effect-lock"
import * as Memory from "effect-lock/layers/Memory"
import { TestClock } from "effect/testing"
import { immediately } from "../support/immediately.ts"
import { sized } from "../support/size.ts"
import { unreachable } from "../support/stubBackend.ts"

type Service = LockBackend["Service"]

const processes = (count: number, replace: (real: Service) => Partial<Service> = () => ({})) =>
  Effect.gen(function*() {
    const store = Memory.makeStoreUnsafe()
    const all = yield* Effect.forEach(Array.from({ length: count }), () =>
      Effect.gen(function*() {
        const real = yield* Memory.make({ store })
        return Effect.provideService(LockBackend, yield* LockBackend.make({ ...real, ...replace(real) }))
      }))
    // A test that failed leaves its clock standing, and what still runs in it would never end.
    yield* Effect.addFinalizer(() => Effect.forkDetach(TestClock.adjust("1 hour")))
    return all
  })

/** Time in small steps: a lease that is just granted is renewed before it is over. */
const pass = (seconds: number) => Effect.repeat(TestClock.adjust("1 second"), { times: seconds - 1 })

/** Every so many of the moments between two operations. */
const every = sized({ whole: 1, sample: 7 })

describe("a leader", () => {
  it.effect("the status goes from Leader through Stopping to Follower, whenever the term ends", () =>
    Effect.gen(function*() {
      const observed = new Set<string>()
      for (const way of ["stepDown", "loss", "close"] as const) {
        for (let yields = 0; yields < 250; yields += every) {
          const [on] = yield* processes(1)
          const scope = yield* Scope.make()
          const leader = yield* on!(Leader.make("k", { away: 0 })).pipe(
            Effect.provideService(Scheduler.MaxOpsBeforeYield, 3),
            Scope.provide(scope)
          )
          const states: Array<string> = []
          const note = ({ _tag }: Leader.Status) => Effect.sync(() => states.push(_tag))
          const watching = yield* Effect.forkChild(Stream.runForEach(leader.changes, note), immediately)
          for (let i = 0; i < yields; i++) yield* Effect.yieldNow
          const slowly = Effect.onInterrupt(Effect.never, () => Effect.repeat(Effect.yieldNow, { times: 50 }))
          const working = yield* Effect.forkChild(Effect.exit(leader.whileLeader(slowly)), immediately)
          if (way === "stepDown") yield* leader.stepDown
          else if (way === "close") yield* Scope.close(scope, Exit.void)
          else {
            const [holder] = yield* on!(Lock.inspect("k"))
            if (holder !== undefined) yield* on!(Lock.break("k", holder.ownerId, { now: true }))
            yield* pass(15)
          }
          yield* TestClock.adjust("1 second")
          yield* Scope.close(scope, Exit.void)
          yield* Effect.repeat(Effect.yieldNow, { times: 20 })
          const history = states.join(" ")
          assert.match(history, /^(Follower ?)?(Leader (Stopping )?Follower ?)*$/, `${way} after ${yields} yields`)
          observed.add(history)
          yield* Fiber.interrupt(working)
          yield* Fiber.interrupt(watching)
        }
      }
      assert.isTrue([...observed].some((history) => history.includes("Stopping")), [...observed].join("\n"))
    }))

  it.effect("stepDown returns if it is called twice, and while the scope closes", () =>
    Effect.gen(function*() {
      const [on] = yield* processes(1)
      const scope = yield* Scope.make()
      const leader = yield* Scope.provide(on!(Leader.make("k")), scope)
      yield* pass(1)
      const slowly = Effect.onInterrupt(Effect.never, () => Effect.sleep("3 seconds"))
      yield* Effect.forkChild(Effect.exit(leader.whileLeader(slowly)), immediately)
      const first = yield* Effect.forkChild(leader.stepDown, immediately)
      yield* pass(1)
      const second = yield* Effect.forkChild(leader.stepDown, immediately)
      assert.isUndefined(second.pollUnsafe(), "the lead has not been given back yet")
      const closing = yield* Effect.forkChild(Scope.close(scope, Exit.void), immediately)
      yield* pass(5)
      assert.deepStrictEqual([first, second, closing].map((fiber) => fiber.pollUnsafe()?._tag), [
        "Success",
        "Success",
        "Success"
      ])
      assert.deepStrictEqual(yield* on!(Lock.inspect("k")), [])
    }))

  it.effect("one leader is elected after a long outage, and there are never two", () =>
    Effect.gen(function*() {
      let isDown = false
      const all = yield* processes(3, (real) => ({
        tryAcquire: (request) => isDown ? Effect.fail(unreachable("acquire")) : real.tryAcquire(request),
        renew: (request) => isDown ? Effect.fail(unreachable("renew")) : real.renew(request),
        release: (request) => isDown ? Effect.fail(unreachable("release")) : real.release(request),
        inspect: (request) => isDown ? Effect.fail(unreachable("inspect")) : real.inspect(request)
      }))
      let [leading, maxLeaders, terms] = [0, 0, 0]
      const term = Effect.acquireUseRelease(
        Effect.sync(() => {
          terms++
          maxLeaders = Math.max(maxLeaders, ++leading)
        }),
        () => Effect.never,
        () => Effect.sync(() => leading--)
      )
      for (const on of all) {
        yield* Effect.forkChild(on(Leader.run("k", () => term, { outageBudget: "20 seconds" })), immediately)
      }
      yield* pass(5)
      assert.strictEqual(leading, 1)
      isDown = true
      yield* pass(60)
      assert.strictEqual(leading, 0)
      isDown = false
      // The longest pause between two tries, plus the ttl of the lease that could not be released.
      yield* pass(45)
      assert.deepStrictEqual({ leading, maxLeaders, terms }, { leading: 1, maxLeaders: 1, terms: 2 })
    }))

  it.effect("a candidate that is interrupted during its grant releases the lock and never works", () =>
    Effect.gen(function*() {
      const [late] = yield* processes(1, (real) => ({
        tryAcquire: (request) => Effect.tap(real.tryAcquire(request), () => Effect.sleep("2 seconds"))
      }))
      let works = 0
      const running = yield* Effect.forkChild(late!(Leader.run("k", () => Effect.sync(() => works++))), immediately)
      yield* TestClock.adjust("1 second")
      assert.lengthOf(yield* late!(Lock.inspect("k")), 1)
      const ending = yield* Effect.forkChild(Fiber.interrupt(running), immediately)
      yield* pass(2)
      yield* Fiber.join(ending)
      assert.strictEqual(works, 0)
      assert.deepStrictEqual(yield* late!(Lock.inspect("k")), [])
    }))

  it.effect("a leader sends no renewal after its work has ended", () =>
    Effect.gen(function*() {
      let renewals = 0
      const [on] = yield* processes(1, (real) => ({
        renew: (request) => Effect.andThen(Effect.sync(() => renewals++), real.renew(request))
      }))
      const running = yield* Effect.forkChild(on!(Leader.run("k", () => Effect.sleep("25 seconds"))), immediately)
      yield* pass(26)
      yield* Fiber.join(running)
      const during = renewals
      assert.isAtLeast(during, 1)
      yield* pass(60)
      assert.strictEqual(renewals, during)
    }))
})

describe("a leader whose work is a promise", () => {
  // Work outside of any fiber, advanced one step at a time.
  const outside = () => {
    const steps = new Set<() => void>()
    return { steps, tick: Effect.sync(() => [...steps].forEach((step) => step())) }
  }

  it.effect("a promise overlaps the next leader unless it gets the abort signal or is awaited", () =>
    Effect.gen(function*() {
      const ways = {
        ignored: (work: (signal?: AbortSignal) => Promise<void>) => Effect.promise(() => work()),
        aborted: (work: (signal?: AbortSignal) => Promise<void>) => Effect.promise((signal) => work(signal)),
        awaited: (work: (signal?: AbortSignal) => Promise<void>) => Effect.uninterruptible(Effect.promise(() => work()))
      }
      const overlaps: Record<string, boolean> = {}
      for (const [name, way] of Object.entries(ways)) {
        const { steps, tick } = outside()
        const done: Array<string> = []
        const work = (who: string) => (signal?: AbortSignal) =>
          new Promise<void>((resolve) => {
            let remaining = 10
            const step = () => {
              done.push(who)
              if (--remaining === 0) end()
            }
            const end = () => {
              steps.delete(step)
              resolve()
            }
            steps.add(step)
            signal?.addEventListener("abort", end)
          })
        const [a, b] = yield* processes(2)
        const first = yield* Effect.forkChild(a!(Leader.run("k", () => way(work("a")))), immediately)
        const second = yield* Effect.forkChild(b!(Leader.run("k", () => way(work("b")))), immediately)
        yield* Effect.repeat(tick, { times: 2 })
        const ending = yield* Effect.forkChild(Fiber.interrupt(first), immediately)
        for (let i = 0; i < 30; i++) {
          yield* TestClock.adjust("100 millis")
          yield* tick
        }
        yield* Fiber.join(ending)
        yield* Fiber.join(second)
        overlaps[name] = done.lastIndexOf("a") > done.indexOf("b")
      }
      assert.deepStrictEqual(overlaps, { ignored: true, aborted: false, awaited: false })
    }))
})
