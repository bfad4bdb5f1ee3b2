/** Elections, and the ends of their terms. */
import type { Lease } from "../../../src/index.ts"
import type { Scenario, Tools, Work } from "./scenario.ts"

const firstTerms: Readonly<Record<string, (tools: Tools, term: Lease) => Work>> = {
  sleeps: ({ Effect }) => Effect.never,
  "waits for the loss": (_, term) => term.lost,
  "checks its term": ({ Effect }, term) => Effect.uninterruptible(Effect.delay(term.check, 2000)),
  "fails while it stops": ({ Effect }) => Effect.uninterruptible(Effect.delay(Effect.fail("no commit"), 2000)),
  "fails in its clean-up": ({ Effect }) => Effect.ensuring(Effect.never, Effect.die("no rollback")),
  "reports the loss from a branch": ({ Effect, LockLost }, { key, ownerId }) => {
    const fields = { key, ownerId, reason: "Expired" } as const
    return Effect.all([Effect.never, Effect.fail(new LockLost(fields))], { concurrency: 2 })
  }
}

export const leaders: ReadonlyArray<Scenario> = [
  {
    name: "the next leader waits for the children and finalizers of the last",
    *program({ Duration, Effect, Layer, Leader, Name, Option, Stream, adjust, fork, note, replica, within }) {
      const work = Effect.gen(function*() {
        const name = yield* Name
        yield* note(name, "leads")
        if (name === "a") {
          yield* Effect.addFinalizer(() => Effect.delay(note("finalized"), "3 seconds"))
          yield* fork(Effect.ensuring(Effect.never, Effect.delay(note("child ended"), "6 seconds")))
        }
        yield* Effect.never
      })
      const start = (name: string) =>
        Leader.layer("l", () => work, { stopWithin: Duration.seconds(10), metadata: { name } }).pipe(
          Layer.provide(Layer.succeed(Name, name)),
          replica
        )
      const first = yield* start("a")
      yield* adjust("1 second")
      yield* start("b")
      const watched = Leader.watch("l", { every: Duration.seconds(20) }).pipe(Stream.take(2), Stream.runCollect)
      const [seen] = yield* within("20 seconds", Effect.all([watched, first.stop], { concurrency: 2 }))
      yield* note(...[...seen, yield* Leader.inspect("l")].map((leader) => Option.getOrThrow(leader).metadata["name"]))
    },
    notes: ["a leads", "finalized", "child ended", "b leads", "a b b"]
  },
  ...Object.entries(firstTerms).map(([what, firstTerm]): Scenario => ({
    name: `a leader that ${what} starts again after a loss`,
    *program(tools) {
      const { Doubles, Effect, Leader, fork, note, within } = tools
      let terms = 0
      yield* fork(Effect.delay(Effect.exit(Doubles.loseNow("l")), 1000))
      const lead = Leader.run("l", (term) => ++terms === 1 ? firstTerm(tools, term) : Effect.succeed(terms))
      yield* note(yield* within("5 seconds", lead))
    },
    notes: ["2"]
  })),
  {
    name: "the loss of another lock is the work's own failure",
    *program({ Doubles, Effect, Leader, Lock, LockLost, note }) {
      const error = yield* Effect.flip(Leader.run("l", () => Lock.guard(Doubles.loseNow("other"), "other")))
      yield* note(error instanceof LockLost && error.key)
    },
    notes: ["other"]
  },
  {
    name: "run returns a failure, and a layer logs it and leads again",
    *program({ Cause, Effect, Leader, adjust, logs, note, replica }) {
      const error = new Error("no queue")
      yield* note((yield* Effect.flip(Leader.run("l", () => Effect.fail(error)))) === error)
      let terms = 0
      yield* replica(Leader.layer("l", () => ++terms === 1 ? Effect.fail(error) : Effect.never))
      yield* adjust("5 seconds")
      yield* note(terms, Cause.squash(logs[0]!.cause) === error)
    },
    notes: ["true", "2 true"]
  },
  {
    name: "an invalid option of a layer is a defect of the package's own class",
    *program({ Cause, Effect, InvalidLockRequest, Leader, hasDefect, note, replica }) {
      const cause = yield* Effect.flip(Effect.sandbox(replica(Leader.layer("l", () => Effect.void, { away: -1 }))))
      yield* note(hasDefect(cause), Cause.squash(cause) instanceof InvalidLockRequest)
    },
    notes: ["true true"]
  },
  {
    name: "stepping down stops the work of whileLeader",
    *program({ DateTime, Effect, Fiber, Leader, LockLost, Stream, adjust, fork, note, within }) {
      const leader = yield* Leader.make("l", { away: "1 minute" })
      yield* adjust("1 second")
      const changes = yield* fork(Stream.runCollect(Stream.take(leader.changes, 3)))
      const work = yield* fork(Effect.flip(leader.whileLeader(Effect.ensuring(Effect.never, Effect.sleep(50)))))
      yield* adjust("1 second")
      yield* within("1 second", leader.stepDown)
      const [leading, stopping, following] = yield* Fiber.join(changes)
      yield* note(leading?._tag === "Leader" && (yield* Effect.isFailure(leading.term.check)))
      yield* note(
        stopping?._tag === "Stopping" && stopping.lost instanceof LockLost && DateTime.isDateTime(stopping.since)
      )
      yield* note(following?._tag, (yield* Fiber.join(work)).reason, (yield* leader.whileLeader(Effect.void))._tag)
    },
    notes: ["true", "true", "Follower Released None"]
  },
  {
    name: "a leader is unhealthy during an outage, and rejoins on its own retry schedule",
    *program({ Duration, Effect, FaultyBackend, Leader, LockBackendError, Option, Schedule, adjust, memory, note }) {
      const program = Effect.gen(function*() {
        const network = yield* FaultyBackend.FaultyBackend
        yield* network.inject({ _tag: "Outage" })
        const leader = yield* Leader.make("l", { outageBudget: "1 second", retry: Schedule.spaced("20 seconds") })
        yield* adjust("10 seconds")
        const [{ cause, for: time, reason }, status] = [yield* Effect.flip(leader.health), yield* leader.status]
        yield* note(reason, Duration.isDuration(time), cause instanceof LockBackendError)
        yield* note(status._tag === "Follower" && Option.getOrThrow(status.outage) instanceof LockBackendError)
        yield* network.heal
        for (const time of [9000, 9000]) {
          yield* adjust(time)
          yield* note((yield* leader.whileLeader(leader.health))._tag)
        }
      })
      yield* Effect.provide(Effect.scoped(program), FaultyBackend.layer(memory()))
    },
    notes: ["CannotCampaign true true", "true", "None", "Some"]
  },
  {
    name: "Lock.health reports a lost lease while a leader's work outlives its term",
    *program({ DateTime, Doubles, Duration, Effect, Layer, Leader, Lock, adjust, note }) {
      let terms = 0
      const slowToStop = Effect.uninterruptible(Effect.sleep("20 seconds"))
      yield* Layer.build(Leader.layer("l", () => ++terms === 1 ? slowToStop : Effect.never))
      yield* adjust("1 second")
      yield* Doubles.loseNow("l")
      yield* adjust("10 seconds")
      const error = yield* Effect.flip(Lock.health)
      const { key, lastConfirmed, remaining, state } = error.leases[0]!
      yield* note(error instanceof Lock.LockUnhealthy, error.message)
      yield* note(key, state, DateTime.formatIso(lastConfirmed), Duration.toMillis(remaining))
      yield* adjust("20 seconds")
      yield* note(yield* Lock.health)
    },
    notes: [
      `true memory: lock "l" is lost, and the work under it still runs`,
      "l Lost 2030-01-01T11:59:55.000Z 0",
      `{"held":1,"waiting":0}`
    ]
  },
  {
    name: "Lock.health reports an outage for a waiting caller, but not for a standby",
    *program({ DateTime, Effect, FaultyBackend, Leader, Lock, LockBackendError, Option, adjust, fork, memory, note }) {
      const program = Effect.gen(function*() {
        const network = yield* FaultyBackend.FaultyBackend
        yield* network.inject({ _tag: "Outage" })
        yield* Leader.make("l")
        yield* adjust("10 seconds")
        yield* note(yield* Lock.health)
        yield* fork(Lock.guard(Effect.void, "k"))
        yield* adjust("10 seconds")
        const { error, since } = Option.getOrThrow((yield* Effect.flip(Lock.health)).outage)
        yield* note(error instanceof LockBackendError, DateTime.formatIso(since))
        yield* network.heal
        yield* adjust("10 seconds")
        yield* note(yield* Lock.health)
      })
      yield* Effect.provide(Effect.scoped(program), FaultyBackend.layer(memory()))
    },
    notes: [`{"held":0,"waiting":0}`, "true 2030-01-01T11:59:55.000Z", `{"held":1,"waiting":0}`]
  }
]
