/** `stepDown` from inside and outside the work of `whileLeader`, while a rival waits to lead. */
import type { Leader } from "../../../src/index.ts"
import type { Scenario, Tools, Work } from "./scenario.ts"

type StepDown = Leader.Leader["stepDown"]

/** Wins an election with a ttl of a minute. A rival then stands by, and notes when it leads. */
const besideRival = ({ Effect, Leader, adjust, note, replica }: Tools) =>
  Effect.gen(function*() {
    const leader = yield* Leader.make("l", { away: "1 hour" })
    yield* adjust("1 second")
    yield* replica(Leader.layer("l", () => Effect.andThen(note("rival leads"), Effect.never)))
    return leader
  })

/** Steps down, and notes whether this process still holds the lock. */
const leaveAndNote = ({ Effect, Leader, Option, note }: Tools, leader: Leader.Leader) =>
  Effect.map(Leader.inspect("l"), (first) =>
    Effect.gen(function*() {
      yield* leader.stepDown
      const isHeld = Option.exists(
        yield* Leader.inspect("l"),
        ({ ownerId }) => ownerId === Option.getOrThrow(first).ownerId
      )
      yield* note(isHeld ? "returns before the release" : "returns after the release")
    }).pipe(Effect.orDie))

type WithFinalizer = (tools: Tools, work: Work, finalizer: StepDown) => Work

/** The end of the term interrupts the fibers of these finalizers. */
const inInterruptedFiber: Readonly<Record<string, WithFinalizer>> = {
  onError: ({ Effect }, work, finalizer) => Effect.onError(work, () => finalizer),
  "a scope's finalizer": ({ Effect }, work, finalizer) =>
    Effect.scoped(Effect.andThen(Effect.addFinalizer(() => finalizer), work)),
  "a concurrent branch's finalizer": ({ Effect }, work, finalizer) =>
    Effect.all([Effect.never, Effect.ensuring(work, finalizer)], { concurrency: 2 }),
  "a finalizer after a timeout": ({ Effect }, _, finalizer) =>
    Effect.timeout(Effect.onInterrupt(Effect.never, () => finalizer), "1 second"),
  "a finalizer under another lock": ({ Effect, Lock }, work, finalizer) =>
    Lock.guard(Effect.ensuring(work, finalizer), "other")
}

/** On at least one version of Effect, these finalizers run in a fiber that nothing interrupts. */
const inOwnFiber: Readonly<Record<string, WithFinalizer>> = {
  "a concurrent clean-up": ({ Effect }, work, finalizer) =>
    Effect.onError(work, () => Effect.all([finalizer, Effect.void], { concurrency: 2 })),
  "a finalizer in Lock.scoped": ({ Effect, Lock }, work, finalizer) =>
    Lock.scoped(Effect.andThen(Effect.addFinalizer(() => finalizer), work))
}

const inFinalizer = (seconds: number) => ([where, withFinalizer]: [string, WithFinalizer]): Scenario => ({
  name: `after stepDown in ${where}, a rival leads within ${seconds} seconds, but not before the clean-up ends`,
  *program(tools) {
    const { Effect, Fiber, adjust, fork, note } = tools
    const leader = yield* besideRival(tools)
    const finalizer = Effect.andThen(leader.stepDown, Effect.delay(note("flushed"), "5 seconds"))
    const work = withFinalizer(tools, Effect.delay(Effect.fail("no queue"), "1 second"), finalizer)
    const call = yield* fork(Effect.flip(leader.whileLeader(work)))
    yield* adjust(seconds * 1000)
    yield* note(Object(yield* Fiber.join(call))._tag)
    // In some of these forms, Effect 3 drops the work's error before it can be logged. Another scenario checks that line.
    const others = tools.logs.filter(({ message }) => !message.endsWith("failed while it was being stopped"))
    tools.logs.splice(0, Infinity, ...others)
  },
  notes: ["flushed", "rival leads", "LockLost"]
})

/** Each returns an effect that calls `leave` from a fiber for which the work does not wait. */
const outsideWork: Readonly<Record<string, (tools: Tools, leader: Leader.Leader, leave: Work) => Work>> = {
  "a finalizer of an interrupted fiber": ({ Effect }, _, leave) =>
    Effect.timeout(Effect.onInterrupt(Effect.never, () => Effect.orDie(leave)), "1 second"),
  "a finalizer around whileLeader": ({ Effect }, leader, leave) =>
    Effect.ensuring(leader.whileLeader(Effect.void), Effect.orDie(leave)),
  "a fiber that the work has detached": ({ Effect, forkDaemon }, leader, leave) =>
    leader.whileLeader(Effect.andThen(forkDaemon(leave), Effect.never)),
  "a detached fiber that is interrupted after its work has ended": ({ Effect, forkDaemon }, leader, leave) => {
    const detached = Effect.timeout(Effect.ensuring(Effect.void, Effect.orDie(leave)), "5 seconds")
    return leader.whileLeader(Effect.andThen(forkDaemon(Effect.exit(detached)), Effect.never))
  }
}

export const stepDowns: ReadonlyArray<Scenario> = [
  ...Object.entries(inInterruptedFiber).map(inFinalizer(10)),
  ...Object.entries(inOwnFiber).map(inFinalizer(70)),
  {
    name: "an error that stepDown replaces is logged once, and one that reaches the caller is not",
    *program(tools) {
      const { Cause, Effect, adjust, fork, logs, note } = tools
      const leader = yield* besideRival(tools)
      const branches = Effect.all([Effect.never, Effect.fail("no table")], { concurrency: 2 })
      yield* note(String(yield* Effect.flip(leader.whileLeader(branches))))
      yield* fork(Effect.exit(leader.whileLeader(Effect.onError(Effect.fail("no queue"), () => leader.stepDown))))
      yield* adjust("5 seconds")
      for (const { cause, message } of logs.filter(({ level }) => level === "WARN")) {
        yield* note(`${message}: ${String(Cause.squash(cause))}`)
      }
    },
    notes: ["no table", "rival leads", "the work of leader \"l\" failed while it was being stopped: no queue"]
  },
  ...Object.entries(outsideWork).map(([where, call]): Scenario => ({
    name: `stepDown in ${where} waits for the release, even for longer than a ttl`,
    *program(tools) {
      const { Effect, adjust, fork } = tools
      const leader = yield* besideRival(tools)
      const slowToStop = Effect.onInterrupt(Effect.never, () => Effect.sleep("70 seconds"))
      yield* fork(Effect.exit(leader.whileLeader(slowToStop)))
      yield* adjust("1 second")
      yield* fork(Effect.exit(call(tools, leader, yield* leaveAndNote(tools, leader))))
      yield* adjust("75 seconds")
      // The release wakes both fibers, in either order.
      tools.notes.sort()
    },
    notes: ["returns after the release", "rival leads"]
  })),
  {
    name:
      "in a shutdown, stepDown waits for the release in a finalizer that the work has added to the application's scope",
    *program(tools) {
      const { Effect, Fiber, adjust, fork, note, within } = tools
      const leader = yield* besideRival(tools)
      const leave = yield* leaveAndNote(tools, leader)
      const consume = Effect.onInterrupt(Effect.never, () => Effect.delay(note("has stopped"), "70 seconds"))
      const work = Effect.andThen(Effect.addFinalizer(() => leave), consume)
      const main = yield* fork(Effect.scoped(Effect.andThen(Effect.forkScoped(leader.whileLeader(work)), Effect.never)))
      yield* adjust("1 second")
      yield* within("75 seconds", Fiber.interrupt(main))
      tools.notes.sort()
    },
    notes: ["has stopped", "returns after the release", "rival leads"]
  },
  {
    name: "stepDown in the body of the work interrupts that body",
    *program(tools) {
      const { Effect, adjust, note } = tools
      const leader = yield* besideRival(tools)
      const lost = yield* Effect.flip(leader.whileLeader(Effect.andThen(leader.stepDown, note("goes on"))))
      yield* adjust("3 seconds")
      yield* note(lost.reason)
    },
    notes: ["rival leads", "Released"]
  },
  {
    name: "a test that ends while a finalizer in its own fiber steps down does not hang",
    *program({ Effect, Leader, adjust, fork, note }) {
      const leader = yield* Leader.make("l")
      yield* adjust("1 second")
      const cleanUp = Effect.andThen(Effect.all([leader.stepDown, Effect.void], { concurrency: 2 }), note("cleaned up"))
      yield* fork(leader.whileLeader(Effect.ensuring(Effect.never, cleanUp)))
      yield* adjust("1 second")
    },
    notes: ["cleaned up"]
  }
]
