/** One process that leads, and what becomes of the lead. */
import { assert, describe, it } from "@effect/vitest"
import { Deferred, Effect, Exit, Fiber, Layer, Logger, Option, Result, Schedule, Scope, Stream } from "effect"
import { Leader, type Lease, Lock, LockBackend, LockBackendError, Unauthorized } from "effect-lock"
import * as Memory from "effect-lock/layers/Memory"
import { TestClock } from "effect/testing"
import { immediately } from "../support/immediately.ts"
import { logged } from "../support/logged.ts"
import { unreachable } from "../support/stubBackend.ts"

type Replace = (real: LockBackend["Service"]) => Partial<LockBackend["Service"]>

const processes = (count: number, replace: Replace = () => ({})) =>
  Effect.gen(function*() {
    const store = Memory.makeStoreUnsafe()
    return yield* Effect.forEach(Array.from({ length: count }), () =>
      Effect.gen(function*() {
        const real = yield* Memory.make({ store })
        return Effect.provideService(LockBackend, yield* LockBackend.make({ ...real, ...replace(real) }))
      }))
  })

const unauthorized = () =>
  new LockBackendError({
    backend: "test",
    operation: "acquire",
    reason: new Unauthorized({ detail: "NOPERM", outcome: "none" })
  })

const tokenOf = (term: Lease) => Option.getOrThrow(term.fencingToken)

/** Time in small steps: a lease that is just granted is renewed before it is over. */
const pass = (seconds: number) => Effect.repeat(TestClock.adjust("1 second"), { times: seconds - 1 })

describe("Leader.run", () => {
  it.effect("one process leads at a time, and the next one starts after its work has stopped", () =>
    Effect.gen(function*() {
      const [a, b] = yield* processes(2)
      const log: Array<string> = []
      const work = (name: string) => () =>
        Effect.andThen(Effect.sync(() => log.push(name)), Effect.never).pipe(
          Effect.ensuring(Effect.andThen(Effect.sleep("3 seconds"), Effect.sync(() => log.push(`${name} ended`))))
        )
      const first = yield* Effect.forkChild(a!(Leader.run("k", work("a"))), immediately)
      const second = yield* Effect.forkChild(b!(Leader.run("k", work("b"))), immediately)
      yield* pass(60)
      assert.deepStrictEqual(log, ["a"])
      const stopping = yield* Effect.forkChild(Fiber.interrupt(first), immediately)
      yield* pass(5)
      yield* Fiber.join(stopping)
      assert.deepStrictEqual(log, ["a", "a ended", "b"])
      yield* Effect.forkChild(Fiber.interrupt(second), immediately)
      yield* pass(5)
    }))

  it.effect("a leader stops its work when the term is lost, and campaigns again", () =>
    Effect.gen(function*() {
      const [a] = yield* processes(1)
      const terms: Array<bigint> = []
      let stopped = 0
      const work = (term: Lease) =>
        Effect.andThen(Effect.sync(() => terms.push(tokenOf(term))), Effect.never).pipe(
          Effect.onInterrupt(() => Effect.sync(() => stopped++))
        )
      const running = yield* Effect.forkChild(a!(Leader.run("k", work, { ttl: "9 seconds" })), immediately)
      const [holder] = yield* a!(Lock.inspect("k"))
      yield* a!(Lock.break("k", holder!.ownerId, { now: true }))
      yield* pass(10)
      assert.lengthOf(terms, 2)
      assert.isTrue(terms[1]! > terms[0]!)
      assert.strictEqual(stopped, 1)
      yield* Fiber.interrupt(running)
    }))

  it.effect("another process leads after an operator or `maxHold` ends the term", () =>
    Effect.gen(function*() {
      for (const maxHold of ["1 hour", "20 seconds"] as const) {
        const leading: Array<number> = []
        const both = yield* processes(2)
        const fibers = []
        for (const [index, on] of both.entries()) {
          const work = () => Effect.andThen(Effect.sync(() => leading.push(index)), Effect.never)
          fibers.push(yield* Effect.forkChild(on(Leader.run("k", work, { ttl: "9 seconds", maxHold })), immediately))
          yield* pass(1)
        }
        const [holder] = yield* both[0]!(Lock.inspect("k"))
        if (maxHold === "1 hour") yield* both[0]!(Lock.break("k", holder!.ownerId))
        yield* pass(25)
        assert.deepStrictEqual(leading, [0, 1], maxHold)
        yield* Fiber.interruptAll(fibers)
      }
    }))

  it.effect("run returns its work's outcome, including the loss of a lock that the work took", () =>
    Effect.gen(function*() {
      const [a] = yield* processes(1)
      assert.strictEqual(yield* a!(Leader.run("k", () => Effect.succeed("done"))), "done")
      assert.strictEqual(yield* Effect.flip(a!(Leader.run("k", () => Effect.fail("no")))), "no")
      const inner = () => Lock.guard(Effect.never, "inner", { ttl: "9 seconds" })
      const running = yield* Effect.forkChild(Effect.flip(a!(Leader.run("k", inner))), immediately)
      const [holder] = yield* a!(Lock.inspect("inner"))
      yield* a!(Lock.break("inner", holder!.ownerId, { now: true }))
      yield* pass(10)
      const error = yield* Fiber.join(running)
      assert.strictEqual(error._tag === "LockLost" && error.key, "inner")
    }))

  it.effect("a candidate retries through an outage, and fails on an error that is not retryable", () =>
    Effect.gen(function*() {
      let failure: (() => LockBackendError) | undefined = () => unreachable("acquire")
      const [a] = yield* processes(1, (real) => ({
        tryAcquire: (request) => failure === undefined ? real.tryAcquire(request) : Effect.fail(failure())
      }))
      const running = yield* Effect.forkChild(a!(Leader.run("k", () => Effect.succeed("done"))), immediately)
      yield* pass(90)
      assert.isUndefined(running.pollUnsafe())
      failure = undefined
      yield* pass(15)
      assert.strictEqual(yield* Fiber.join(running), "done")
      failure = unauthorized
      assert.strictEqual((yield* Effect.flip(a!(Leader.run("k", () => Effect.void))))._tag, "LockBackendError")
    }))

  it.effect("an interrupted follower never starts its work, whenever the interruption comes", () =>
    Effect.gen(function*() {
      for (let yields = 0; yields < 60; yields++) {
        const [a, b] = yield* processes(2)
        let works = 0
        const first = yield* Effect.forkChild(a!(Leader.run("k", () => Effect.never)), immediately)
        const second = yield* Effect.forkChild(
          b!(Leader.run("k", () => Effect.andThen(Effect.sync(() => works++), Effect.never))),
          immediately
        )
        yield* TestClock.adjust("100 millis")
        // The lead comes to it while it is interrupted.
        const leaving = yield* Effect.forkChild(Fiber.interrupt(first), immediately)
        for (let i = 0; i < yields; i++) yield* Effect.yieldNow
        const worked = works
        yield* Fiber.interrupt(second)
        yield* Fiber.join(leaving)
        assert.strictEqual(works, worked)
        assert.deepStrictEqual(yield* a!(Lock.inspect("k")), [])
      }
    }))
})

describe("Leader.layer", () => {
  it.effect("the leader works while the layer lives, and releases the lock when it closes", () =>
    Effect.gen(function*() {
      const [a] = yield* processes(1)
      const scope = yield* Scope.make()
      const log: Array<string> = []
      const work = () =>
        Effect.andThen(Effect.sync(() => log.push("works")), Effect.never).pipe(
          Effect.onInterrupt(() => Effect.sync(() => log.push("stopped")))
        )
      yield* a!(Scope.provide(Layer.build(Leader.layer("k", work)), scope))
      yield* pass(40)
      yield* Scope.close(scope, Exit.void)
      assert.deepStrictEqual(log, ["works", "stopped"])
      assert.deepStrictEqual(yield* a!(Lock.inspect("k")), [])
    }))

  it.effect("the layer logs wrong credentials, and resumes once they are right", () =>
    Effect.gen(function*() {
      let isWrong = true
      const lines: Array<string> = []
      const logger = Logger.layer([
        Logger.make(({ logLevel, message }) => void lines.push(`${logLevel} ${String(message)}`))
      ])
      const both = yield* processes(2, (real) => ({
        tryAcquire: (request) => isWrong ? Effect.fail(unauthorized()) : real.tryAcquire(request),
        inspect: (request) => isWrong ? Effect.fail(unauthorized()) : real.inspect(request)
      }))
      const leading: Array<number> = []
      for (const [index, on] of both.entries()) {
        const work = () => Effect.andThen(Effect.sync(() => leading.push(index)), Effect.never)
        yield* Effect.provide(on(Layer.build(Leader.layer("k", work))), logger)
      }
      yield* pass(180)
      assert.lengthOf(lines.filter((line) => line.startsWith("Error")), 2)
      isWrong = false
      yield* pass(40)
      assert.lengthOf(leading, 1)
      assert.lengthOf(lines.filter((line) => line.includes("has resumed")), 2)
    }))

  it.effect("a leader campaigns again however its work ends, and another process leads meanwhile", () =>
    Effect.gen(function*() {
      const ways = {
        returns: () => Effect.void,
        fails: () => Effect.fail("no"),
        dies: () => Effect.die("no"),
        throws: (): never => {
          throw new Error("no")
        },
        interrupts: () => Effect.interrupt
      }
      for (const [name, way] of Object.entries(ways)) {
        const [a, b] = yield* processes(2)
        const order: Array<string> = []
        const scope = yield* Scope.make()
        const first = Leader.layer("k", () => {
          order.push("a")
          return way()
        })
        yield* a!(Scope.provide(Layer.build(first), scope))
        const second = Leader.layer(
          "k",
          () => Effect.andThen(Effect.sync(() => order.push("b")), Effect.sleep("10 seconds"))
        )
        yield* b!(Scope.provide(Layer.build(second), scope))
        yield* pass(15)
        assert.deepStrictEqual(order.slice(0, 3), ["a", "b", "a"], name)
        yield* Scope.close(scope, Exit.void)
      }
    }))

  it.effect("a leader whose work always fails backs off, so that another process leads", () =>
    Effect.gen(function*() {
      const [a, b] = yield* processes(2)
      let tries = 0
      const broken = () => Effect.andThen(Effect.sleep("10 millis"), Effect.suspend(() => Effect.die(tries++)))
      yield* a!(Layer.build(Leader.layer("k", broken)))
      yield* pass(300)
      // A second, then twice as long each time, up to half a minute.
      assert.isBelow(tries, 25)
      let isLeading = false
      yield* b!(Layer.build(Leader.layer("k", () => Effect.andThen(Effect.sync(() => isLeading = true), Effect.never))))
      yield* pass(2)
      assert.isTrue(isLeading)
      const before = tries
      yield* pass(120)
      assert.strictEqual(tries, before)
    }))
})

describe("Leader.make", () => {
  it.effect("`stepDown` stops the work before the next leader starts, and the status shows each step", () =>
    Effect.gen(function*() {
      const [a, b] = yield* processes(2)
      const first = yield* a!(Leader.make("k"))
      yield* pass(1)
      const second = yield* b!(Leader.make("k"))
      const states: Array<string> = []
      yield* Effect.forkChild(
        Stream.runForEach(first.changes, ({ _tag }) => Effect.sync(() => states.push(_tag))),
        immediately
      )
      yield* pass(1)
      assert.deepStrictEqual(yield* first.whileLeader(Effect.succeed(1)), Option.some(1))
      assert.deepStrictEqual(yield* second.whileLeader(Effect.succeed(1)), Option.none())
      const working = yield* Effect.never.pipe(
        Effect.onInterrupt(() => Effect.sleep("3 seconds")),
        first.whileLeader,
        Effect.result,
        Effect.forkChild(immediately)
      )
      const leaving = yield* Effect.forkChild(first.stepDown, immediately)
      yield* pass(2)
      assert.strictEqual((yield* first.status)._tag, "Stopping")
      assert.strictEqual((yield* second.status)._tag, "Follower")
      yield* pass(2)
      yield* Fiber.join(leaving)
      const result = yield* Fiber.join(working)
      assert.strictEqual(Result.isFailure(result) && result.failure.reason, "Released")
      assert.strictEqual((yield* second.status)._tag, "Leader")
      assert.deepStrictEqual(states, ["Leader", "Stopping", "Follower"])
    }))

  it.effect("the only candidate leads again after `stepDown`", () =>
    Effect.gen(function*() {
      const [a] = yield* processes(1)
      const leader = yield* a!(Leader.make("k"))
      yield* pass(1)
      yield* leader.stepDown
      assert.strictEqual((yield* leader.status)._tag, "Follower")
      yield* pass(2)
      assert.strictEqual((yield* leader.status)._tag, "Leader")
    }))

  it.effect("health fails while the candidate can't campaign, or its work does not stop", () =>
    Effect.gen(function*() {
      let isDown = true
      const [a, b] = yield* processes(2, (real) => ({
        tryAcquire: (request) => isDown ? Effect.fail(unreachable("acquire")) : real.tryAcquire(request),
        inspect: (request) => isDown ? Effect.fail(unreachable("inspect")) : real.inspect(request)
      }))
      const leader = yield* a!(Leader.make("k", { ttl: "9 seconds" }))
      yield* leader.health
      yield* pass(60)
      const down = yield* Effect.flip(leader.health)
      assert.strictEqual(down.reason, "CannotCampaign")
      assert.match(String(down.cause), /ECONNRESET/)
      const status = yield* leader.status
      assert.isTrue(status._tag === "Follower" && Option.isSome(status.outage))
      isDown = false
      // Somebody else leads by now: that is no outage.
      const other = yield* Effect.forkChild(b!(Leader.run("k", () => Effect.never)), immediately)
      yield* pass(15)
      yield* leader.health
      yield* Fiber.interrupt(other)
      yield* pass(3)
      assert.strictEqual((yield* leader.status)._tag, "Leader")
      const stop = yield* Deferred.make<void>()
      yield* Effect.forkChild(
        Effect.exit(leader.whileLeader(Effect.uninterruptible(Deferred.await(stop)))),
        immediately
      )
      const [holder] = yield* b!(Lock.inspect("k"))
      yield* b!(Lock.break("k", holder!.ownerId, { now: true }))
      yield* pass(15)
      assert.strictEqual((yield* Effect.flip(leader.health)).reason, "StillRunning")
      yield* Deferred.succeed(stop, undefined)
      yield* pass(2)
      yield* leader.health
    }))

  it.effect("Leader.make refuses invalid options", () =>
    Effect.gen(function*() {
      const [a] = yield* processes(1)
      for (
        const [options, field] of [[{ stopWithin: "20 seconds" }, "stopWithin"], [{ away: "2 days" }, "away"]] as const
      ) {
        const error = yield* Effect.flip(a!(Leader.make("k", options)))
        assert.strictEqual(error._tag === "InvalidLockRequest" && error.field, field)
      }
    }))
})

describe("Leader.watch", () => {
  it.effect("watch emits the current leader and each change", () =>
    Effect.gen(function*() {
      const [a, b] = yield* processes(2)
      const observed: Array<string | undefined> = []
      const who = Stream.map(Leader.watch("k"), Option.map(({ metadata }) => metadata["host"]))
      yield* Effect.forkChild(
        a!(Stream.runForEach(who, (host) => Effect.sync(() => observed.push(Option.getOrUndefined(host))))),
        immediately
      )
      const running = yield* Effect.forkChild(
        b!(Leader.run("k", () => Effect.never, { metadata: { host: "b" } })),
        immediately
      )
      yield* pass(3)
      assert.strictEqual(Option.getOrThrow(yield* a!(Leader.inspect("k"))).metadata["host"], "b")
      yield* Fiber.interrupt(running)
      yield* pass(3)
      assert.deepStrictEqual(observed, [undefined, "b", undefined])
    }))

  it.effect("watch outlasts an outage of any length, logs its start and end, and shows the next leader", () =>
    Effect.gen(function*() {
      let isDown = false
      const [a, b] = yield* processes(2, (real) => ({
        inspect: (request) => isDown ? Effect.fail(unreachable("inspect")) : real.inspect(request)
      }))
      const { lines, result } = yield* logged(Effect.gen(function*() {
        const two = yield* Effect.forkChild(a!(Stream.runCollect(Stream.take(Leader.watch("k"), 2))), immediately)
        yield* pass(2)
        isDown = true
        yield* pass(300)
        yield* Effect.forkChild(b!(Leader.run("k", () => Effect.never)), immediately)
        isDown = false
        yield* pass(3)
        return (yield* Fiber.join(two)).map(Option.isSome)
      }))
      assert.deepStrictEqual(result, Result.succeed([false, true]))
      assert.lengthOf(lines, 2)
      assert.match(lines.join("\n"), /is unreachable .*retrying until it answers\n.*is reachable again/)
    }))

  it.effect("the polls of watch do not end an outage in the log while the server refuses every attempt", () =>
    Effect.gen(function*() {
      const [a] = yield* processes(1, () => ({ tryAcquire: () => Effect.fail(unreachable("acquire")) }))
      const { lines } = yield* logged(Effect.gen(function*() {
        yield* Effect.forkChild(a!(Leader.run("k", () => Effect.never)), immediately)
        yield* Effect.forkChild(a!(Stream.runDrain(Leader.watch("k"))), immediately)
        yield* pass(20)
      }))
      assert.lengthOf(lines, 1)
      assert.include(lines[0], "is unreachable")
    }))

  it.effect("Leader.inspect does not mistake a reader for the leader", () =>
    Effect.gen(function*() {
      const [a] = yield* processes(1)
      assert.isTrue(Option.isNone(yield* a!(Lock.guardRead(Leader.inspect("k"), "k"))))
    }))

  it.effect("watch refuses an interval that is 0 or not a duration", () =>
    Effect.gen(function*() {
      const [a] = yield* processes(1)
      for (const every of [0, NaN, "soon"]) {
        const error = yield* Effect.flip(a!(Stream.runHead(Leader.watch("k", { every: every as never }))))
        assert.isTrue(error._tag === "InvalidLockRequest" && error.field === "every", String(every))
      }
    }))
})

describe("a leader in a fiber that is never joined", () => {
  /** The errors in the log after a minute. */
  const errorsOf = (effect: Effect.Effect<unknown, unknown, LockBackend>, failure?: () => LockBackendError) =>
    Effect.gen(function*() {
      const fails = () => Effect.fail(failure!())
      const [on] = yield* processes(1, () => failure === undefined ? {} : { tryAcquire: fails, inspect: fails })
      const lines: Array<string> = []
      const logger = Logger.make(({ logLevel, message }) => void (logLevel === "Error" && lines.push(String(message))))
      const fiber = yield* Effect.forkChild(Effect.provide(on!(effect), Logger.layer([logger])), immediately)
      yield* pass(60)
      yield* Fiber.interrupt(fiber)
      return lines
    })
  const run = (options?: object, key: unknown = "k") => Leader.run(key as string, () => Effect.never, options)
  const watch = (options?: object) => Stream.runDrain(Leader.watch("k", options))
  const [left, ended] = ["this process has left the election of leader", "the watch of leader \"k\" has ended"]
  const down = () => unreachable("acquire")

  it.effect("an error that ends an election or a watch is logged once", () =>
    Effect.gen(function*() {
      const endings = [
        [errorsOf(run({ ttl: "1 milli" })), `${left} "k": ttl is`],
        [errorsOf(run({ stopWithin: "1 hour" })), `${left} "k": stopWithin is`],
        [errorsOf(run({ away: "soon" })), `${left} "k": away is`],
        [errorsOf(run({ retry: "1 second" })), `${left} "k": retry is "1 second"; allowed: a Schedule`],
        [errorsOf(run({}, 7n)), `${left} "?": key is`],
        [errorsOf(run(), unauthorized), `${left} "k": test: acquire failed: Unauthorized`],
        [errorsOf(run({ retry: Schedule.recurs(0) }), down), "Unreachable"],
        [errorsOf(Lock.guard(run(), "k")), `${left} "k": lock "k" is already held by the caller itself`],
        [errorsOf(watch({ every: 0 })), `${ended}: every is`],
        [errorsOf(watch(), unauthorized), `${ended}: test: acquire failed: Unauthorized`]
      ] as const
      for (const [errors, line] of endings) {
        const lines = yield* errors
        assert.lengthOf(lines, 1, line)
        assert.include(lines[0], line)
      }
    }))

  it.effect("an outage, an interruption and the failure of the work log no error", () =>
    Effect.gen(function*() {
      assert.isEmpty(yield* errorsOf(run(), down))
      assert.isEmpty(yield* errorsOf(watch(), down))
      assert.isEmpty(yield* errorsOf(Effect.all([run(), run()], { concurrency: 2 })))
      assert.isEmpty(yield* errorsOf(Leader.run("k", () => Effect.fail(unauthorized()))))
    }))
})
