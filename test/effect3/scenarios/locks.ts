/** Persistent locks, read locks, `Once`, an operator's calls and the test doubles. */
import type { Scenario, Tools, Work } from "./scenario.ts"

const forAnn = { owner: "ann", ttl: "5 minutes", wait: 0 } as const

/** The calls that acquire the lock "k", and then run `work`. */
const acquisitions: Readonly<Record<string, (tools: Tools, work: Work) => Work>> = {
  withLockIfAvailable: ({ Effect, Lock }, work) => Effect.andThen(Lock.withLockIfAvailable("k"), work),
  withReadLock: ({ Effect, Lock }, work) => Effect.andThen(Lock.withReadLock("k"), work),
  withReadLockIfAvailable: ({ Effect, Lock }, work) => Effect.andThen(Lock.withReadLockIfAvailable("k"), work),
  guardRead: ({ Lock }, work) => work.pipe(Lock.guardRead("k")),
  guardReadIfAvailable: ({ Lock }, work) => work.pipe(Lock.guardReadIfAvailable("k")),
  "Once.run": ({ Effect, Once }, work) => Once.run("k", { done: Effect.succeedNone, work: () => work }),
  "Job.guard": ({ Job }, work) => Job.guard(work, "k", { atMostFor: "1 minute" }),
  "Leader.run": ({ Leader }, work) => Leader.run("k", () => work),
  "Leader.make": ({ Effect, Leader }, work) => Effect.andThen(Leader.make("k"), work)
}

export const locks: ReadonlyArray<Scenario> = [
  ...Object.entries(acquisitions).map(([name, acquire]): Scenario => ({
    name: `${name} leaves no lock, whenever it is interrupted`,
    *program(tools) {
      const { Effect, Fiber, Lock, adjust, fork, note } = tools
      const microtask = Effect.promise(() => Promise.resolve())
      for (let steps = 0; steps <= 8; steps++) {
        const caller = yield* fork(Effect.scoped(acquire(tools, Effect.never)))
        for (let step = 0; step < steps; step++) yield* microtask
        if (steps === 8) yield* note("holders:", (yield* Effect.andThen(adjust(1), Lock.inspect("k"))).length)
        yield* Fiber.interrupt(caller)
        for (const holder of yield* Lock.inspect("k")) yield* note("left", holder)
      }
    },
    notes: ["holders: 1"]
  })),
  {
    name: "a persistent lock outlives its layer, and an interrupted waiter does not take it",
    *program({ Duration, Effect, Lock, LockLost, PersistentLock, memory, note, within }) {
      const receipt = yield* Effect.provide(PersistentLock.acquire("doc", forAnn), memory())
      const forBob = { ...forAnn, owner: "bob" }
      yield* note((yield* Effect.flip(PersistentLock.acquire("doc", forBob)))._tag)
      const waiting = PersistentLock.acquire("doc", { ...forBob, wait: "forever" })
      yield* note((yield* within("4 minutes", Effect.timeoutOption(waiting, 1000)))._tag)
      const extend = PersistentLock.extend("doc", { ...receipt, ttl: Duration.minutes(5) })
      yield* note((yield* extend).validUntil - receipt.validUntil)
      yield* note(yield* within("5 seconds", PersistentLock.release("doc", receipt)), yield* Lock.inspect("doc"))
      yield* note((yield* Effect.flip(extend)) instanceof LockLost)
    },
    notes: ["LockContended", "None", "240000", "true []", "true"]
  },
  {
    name: "outageBudget limits a heartbeat, and the lock survives the outage",
    *program({ Duration, Effect, FaultyBackend, PersistentLock, memory, note, within }) {
      const receipt = yield* PersistentLock.acquire("doc", forAnn)
      const extend = PersistentLock.extend("doc", { ...receipt, ttl: "5 minutes", outageBudget: Duration.seconds(2) })
      const program = Effect.gen(function*() {
        const network = yield* FaultyBackend.FaultyBackend
        yield* network.inject({ _tag: "Outage" })
        yield* note((yield* within("4 seconds", Effect.flip(Effect.timeout(extend, "4 seconds"))))._tag)
        yield* network.heal
        yield* note((yield* within("4 seconds", extend)).fencingToken === receipt.fencingToken)
      })
      yield* Effect.provide(program, FaultyBackend.layer(memory()))
    },
    notes: ["LockBackendError", "true"]
  },
  {
    name: "an operator inspects, lists and breaks locks",
    *program({ DateTime, Duration, Effect, Lock, Option, PersistentLock, Stream, note }) {
      for (const key of ["doc/1", "doc/2", "other"]) yield* PersistentLock.acquire(key, forAnn)
      const { fencingToken, ownerId, remaining, since } = (yield* Lock.inspect("doc/1"))[0]!
      yield* note(Option.exists(remaining, Duration.isDuration), Option.isOption(fencingToken))
      yield* note(DateTime.formatIso(Option.getOrThrow(since)))
      for (const { holders, key } of yield* Stream.runCollect(Lock.list("doc/"))) {
        yield* note(key, typeof JSON.parse(JSON.stringify(holders[0])).fencingToken)
      }
      yield* note(yield* Lock.break("doc/1", ownerId), yield* Lock.break("doc/1", ownerId, { now: true }))
      yield* note([...yield* Stream.runCollect(Lock.list("doc/1"))])
      yield* note((yield* Effect.flip(Stream.runDrain(Lock.list(7 as never))))._tag)
    },
    notes: [
      "true true",
      "2030-01-01T11:59:55.000Z",
      "doc/1 string",
      "doc/2 string",
      "Draining Broken",
      "[]",
      "InvalidLockRequest"
    ]
  },
  {
    name: "readers share a lock, and exclude a writer",
    *program({ Effect, Lock, memory, note, withLockIfAvailable }) {
      const rivals = Effect.all([
        Effect.scoped(Lock.withReadLockIfAvailable("k")),
        Lock.guardReadIfAvailable(Effect.void, "k"),
        Effect.scoped(withLockIfAvailable("k"))
      ]).pipe(Effect.flatMap((results) => note(...results.map(({ _tag }) => _tag))), Effect.provide(memory()))
      yield* Effect.scoped(Effect.andThen(Lock.withReadLock("k"), rivals))
      yield* Lock.guardRead(rivals, "k")
      yield* Lock.guard(rivals, "k")
      yield* rivals
    },
    notes: ["Some Some None", "Some Some None", "None None None", "Some Some Some"]
  },
  {
    name: "current finds the lease of a guard, a job and a term",
    *program({ Effect, Job, Leader, Lock, Option, note }) {
      const look = Effect.flatMap(
        Lock.current("k"),
        (lease) => note(Option.exists(lease, ({ check }) => Effect.isEffect(check)))
      )
      yield* Effect.all([
        Lock.guard(look, "k"),
        Job.guard(look, "k", { atMostFor: 1000 }),
        Leader.run("k", () => look),
        look
      ])
    },
    notes: ["true", "true", "true", "false"]
  },
  {
    name: "a holder that waits for its own lock is refused",
    *program({ Effect, Job, Lock, LockContended, Once, note, withLock }) {
      const refusalOf = (call: Work) =>
        Effect.flatMap(
          Effect.flip(call),
          (error) => note(error instanceof LockContended && error.reason)
        )
      const once = Once.run("k", { done: Effect.succeedNone, work: () => Effect.void })
      yield* refusalOf(Job.guard(Lock.guard(Effect.void, "k"), "k", { atMostFor: 5000 }))
      yield* refusalOf(Lock.guard(once, "k"))
      yield* refusalOf(Effect.scoped(Effect.andThen(withLock("k"), Lock.withReadLock("k"))))
    },
    notes: ["Self", "Self", "Self"]
  },
  {
    name: "of three callers, one does the work of Once.run",
    *program({ Effect, Once, Option, note, within }) {
      let version = Option.none<number>()
      const work = () => Effect.delay(Effect.sync(() => void (version = Option.some(3))), 3000)
      const migrate = Once.run("schema", { done: Effect.sync(() => version), work })
      const outcomes = yield* within("6 seconds", Effect.all([migrate, migrate, migrate], { concurrency: 3 }))
      yield* note(...outcomes.map(({ _tag, value }) => `${_tag}(${value})`))
    },
    notes: ["Done(undefined) AlreadyDone(3) AlreadyDone(3)"]
  },
  {
    name: "alwaysContended shows its holder, and isLockError knows its error",
    *program({ DateTime, Doubles, Duration, Effect, Lock, Option, isLockError, note }) {
      const [since, remaining] = [Option.some(yield* DateTime.now), Option.some(Duration.seconds(7))]
      const busy = Doubles.alwaysContended({ ownerId: "web", since, remaining, fencingToken: Option.some(9n) })
      const [holder] = JSON.parse(JSON.stringify(yield* Effect.provide(Lock.inspect("k"), busy)))
      yield* note(holder.ownerId, holder.since, holder.remainingMillis, holder.fencingToken)
      const refused = Effect.withSpan(Lock.guard(Effect.void, "k", { wait: 0 }), "request")
      const error = yield* Effect.provide(Effect.flip(refused), Doubles.alwaysContended())
      yield* note(...[error, new Error(), { _tag: "LockLost" }, undefined].map(isLockError))
    },
    notes: ["web 2030-01-01T11:59:55.000Z 7000 9", "true false false false"]
  }
]
