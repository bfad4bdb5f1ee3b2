/** `Job.rerun` and `Job.stopRun` replace the job's record in two steps. A fault in either must not lose the record. */
import { assert, describe, it } from "@effect/vitest"
import { Clock, Effect, Fiber, Option } from "effect"
import {
  Job,
  type LockBackend,
  LockBackendError,
  LockDefaults,
  type LockOptions,
  Protocol,
  Unauthorized,
  Unreachable
} from "effect-lock"
import { TestClock } from "effect/testing"
import { unreachable } from "../support/stubBackend.ts"
import { type Instances, instances } from "./instances.ts"
import { finished, operatorOf } from "./operators.ts"

type Send = <A>(request: Effect.Effect<A, LockBackendError>, nth: number) => Effect.Effect<A, LockBackendError>
type Call = Effect.Effect<unknown, unknown, LockBackend>

const hour = 3_600_000
const rerun = Job.rerun("k")
const stop = Job.stopRun("k")

interface Command {
  /** The job's work. Its only instance shuts down a second after the tick. */
  readonly work: Effect.Effect<void, string>
  readonly prepare?: Call
  readonly call: Call
  readonly answer: string
  /** The state of the job's last tick before and after the call. */
  readonly states: readonly [before: string, after: string]
}

const commands: Record<string, Command> = {
  "a rerun": { work: Effect.fail("a failed run"), call: rerun, answer: "Requested", states: ["failed", "requested"] },
  "a stop": { work: Effect.never, call: stop, answer: "Stopping", states: ["cutShort", "cutShort"] },
  "a stop that withdraws a rerun": {
    work: Effect.fail("a failed run"),
    prepare: rerun,
    call: stop,
    answer: "Stopping",
    states: ["requested", "failed"]
  }
}

/** Runs one tick in a new store. `lastState` reads that tick's state once any leftover lease has expired. */
const afterOneTick = Effect.fnUntraced(function*({ prepare = Effect.void, work }: Command) {
  const all = yield* instances
  const { fiber } = yield* all.begin("a", work)
  yield* TestClock.adjust(hour - (yield* Clock.currentTimeMillis) % hour + 1000)
  yield* finished(yield* Effect.forkChild(Fiber.interrupt(fiber)))
  const { ask } = yield* operatorOf(all)
  yield* ask(prepare)
  const lastState = Effect.map(
    Effect.andThen(TestClock.adjust("5 minutes"), ask(Job.status("k"))),
    ({ lastTick }) => Option.getOrUndefined(lastTick)?.state
  )
  return { all, lastState }
})

/** An operator whose requests go through `send`. */
const faultyOperatorOf = Effect.fnUntraced(function*(all: Instances, send: Send) {
  let sent = 0
  const through = <Request, A>(call: (request: Request) => Effect.Effect<A, LockBackendError>) => (request: Request) =>
    Effect.suspend(() => send(call(request), ++sent))
  const operator = yield* operatorOf(all, (real) => ({
    capabilities: { ...real.capabilities, ordered: false },
    tryAcquire: through(real.tryAcquire),
    release: through(real.release),
    inspect: through(real.inspect),
    break: through(real.break!)
  }))
  return { ...operator, sent: () => sent }
})

/** Each fault begins at the request with the number `at`. */
const faults: Record<string, (at: number) => Send> = {
  "a lost reply": (at) => (request, nth) => nth === at ? Effect.andThen(request, Effect.never) : request,
  "a lost request": (at) => (request, nth) => nth === at ? Effect.never : request
}

const timeouts: ReadonlyArray<LockOptions> = [{}, { ttl: "2 minutes", operationTimeout: "30 seconds" }]

describe.each(Object.entries(commands))("%s keeps the job's record", (_, command) => {
  const { answer, call, states: [before, after] } = command

  it.effect("while the server allows a break but grants no lock, and works again afterwards", () =>
    Effect.gen(function*() {
      const { all, lastState } = yield* afterOneTick(command)
      let grantsLocks = false
      const { ask } = yield* operatorOf(all, (real) => ({
        tryAcquire: (request) => grantsLocks ? real.tryAcquire(request) : Effect.fail(unreachable("acquire"))
      }))
      assert.deepInclude(yield* ask(Effect.flip(call)), { _tag: "LockBackendError" })
      assert.strictEqual(yield* lastState, before)
      grantsLocks = true
      assert.deepStrictEqual([yield* ask(call), yield* lastState], [answer, after])
    }))

  it.effect.each([
    { how: "denied", reason: new Unauthorized({ detail: "denied" }), warns: false },
    { how: "never sent", reason: new Unreachable({ detail: "refused", outcome: "none" }), warns: false },
    { how: "answered with nonsense", reason: new Protocol({ detail: "nonsense", outcome: "unknown" }), warns: true }
  ])(
    "and warns of a loss only if the break's outcome is unknown: it is $how",
    ({ reason, warns }) =>
      Effect.gen(function*() {
        const { all, lastState } = yield* afterOneTick(command)
        const error = new LockBackendError({ backend: "memory", operation: "break", reason })
        const { ask, lines } = yield* operatorOf(all, () => ({ break: () => Effect.fail(error) }))
        assert.nestedPropertyVal(yield* ask(Effect.flip(call)), "reason._tag", reason._tag)
        assert.deepStrictEqual([lines.join().includes("may have lost its record"), yield* lastState], [warns, before])
      })
  )

  it.effect("or else warns, if an outage that begins at any step does not end", () =>
    Effect.gen(function*() {
      const outcomes = new Set<string>()
      for (let at = 1, wasHit = true; wasHit; at++) {
        const { all, lastState } = yield* afterOneTick(command)
        const failing: Send = (request, nth) => nth >= at ? Effect.fail(unreachable("acquire")) : request
        const { ask, lines, sent } = yield* faultyOperatorOf(all, failing)
        yield* ask(Effect.exit(call))
        const hasWarned = lines.some((line) => line.includes("may have lost its record"))
        const isKept = [before, after].includes((yield* lastState) ?? "")
        assert.isTrue(isKept || hasWarned, `at request ${at}`)
        outcomes.add(`${isKept ? "kept" : "lost"}, ${hasWarned ? "warned" : "silent"}`)
        wasHit = sent() >= at
      }
      assert.includeMembers([...outcomes], ["kept, silent", "lost, warned"])
    }))

  for (const [name, faultAt] of Object.entries(faults)) {
    it.effect.each(timeouts)(`after ${name} at any step, with the options %j`, (options) =>
      Effect.gen(function*() {
        for (let at = 1, wasHit = true; wasHit; at++) {
          const { all, lastState } = yield* afterOneTick(command)
          const { ask, lines, sent } = yield* faultyOperatorOf(all, faultAt(at))
          const { _tag } = yield* ask(Effect.exit(Effect.provideService(call, LockDefaults, options)))
          // A read outside of the write is not retried, so the call may fail before or after it has written.
          assert.include(_tag === "Success" ? [after] : [before, after], yield* lastState, `at request ${at}`)
          // After a lost request, the record can depend on a retry in the background, so a warning is justified.
          if (name === "a lost reply") assert.notInclude(lines.join(), "may have lost", `at request ${at}`)
          wasHit = sent() >= at
        }
      }))
  }

  it.effect("if it is interrupted at any step, whose reply is also lost", () =>
    Effect.gen(function*() {
      for (let at = 1, wasHit = true; wasHit; at++) {
        const { all, lastState } = yield* afterOneTick(command)
        const { sent, start } = yield* faultyOperatorOf(all, faults["a lost reply"]!(at))
        const fiber = yield* start(call)
        yield* TestClock.adjust("1 second")
        yield* finished(yield* Effect.forkChild(Fiber.interrupt(fiber)))
        assert.include([before, after], yield* lastState, `at request ${at}`)
        wasHit = sent() >= at
      }
    }))
})
