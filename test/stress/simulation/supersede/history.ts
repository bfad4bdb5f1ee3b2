/** One seeded history of `supersede` in virtual time: three processes, one memory server, and a faulty network. */
import { Context, Effect, Exit, Fiber, Layer, Logger, References, Scope, Stream } from "effect"
import { type Lease, Lock, LockBackend, type LockOptions, Permits, withLock } from "../../../../src/index.ts"
import { BackendState } from "../../../../src/internal/lock/backendState.ts"
import { OwnerIds } from "../../../../src/internal/lock/support/ownerId.ts"
import * as Memory from "../../../../src/layers/Memory.ts"
import { backendError, type LockBackendError, Unreachable } from "../../../../src/LockError.ts"
import { Process } from "../../../support/simulation/Process.ts"
import { chance, World } from "../../../support/simulation/World.ts"
import { outcomeOf } from "../../../support/supersede.ts"

export const mixes = ["healthy", "skew", "interrupts", "lossy", "outage", "crash", "pause"] as const
export type Mix = typeof mixes[number]

/** The ways in which a program holds its lock. */
const forms = ["guard", "Lock.scoped", "plain scope", "stopOnLoss", "lease.guard", "stalled reader", "layer"] as const

/** A call, and what became of it. Times are in the world's milliseconds. */
export interface Call {
  readonly index: number
  readonly process: Process
  readonly form: typeof forms[number]
  /** Whether the call lacks the option. */
  readonly isPlain: boolean
  readonly rank: number | undefined
  /** How long the work takes to finish, and to stop. */
  readonly takes: number
  readonly stops: number
  isInterrupted?: boolean
  isComplete?: boolean
  calledAt?: number
  ticketAt?: number
  startedAt?: number
  stoppedAt?: number
  endedAt?: number
  outcome?: string
}

export interface History {
  readonly mix: Mix
  /** Whether the server and the processes have no faults. */
  readonly isCalm: boolean
  readonly isRanked: boolean
  /** The longest one-way delay of a request. */
  readonly latency: number
  readonly calls: ReadonlyArray<Call>
  readonly warnings: ReadonlyArray<string>
  /** The violations that only the running world could see. */
  readonly faults: ReadonlyArray<string>
}

export const historyOf = (mix: Mix, seed: number): History => {
  const random = chance(seed, 77, mixes.indexOf(mix))
  const pick = <A>(...all: ReadonlyArray<A>): A => all[Math.floor(random() * all.length)]!
  const world = new World(seed, { disorder: pick(0, 0.02, 0.2), keepHistory: false })
  const [isCalm, isRanked] = [["healthy", "skew", "interrupts"].includes(mix), seed % 2 === 1]
  const latency = pick(0.3, 3, 25)
  const [faults, warnings, calls]: [Array<string>, Array<string>, Array<Call>] = [[], [], []]
  const callsById = new Map<string | undefined, Call>()

  const server = new Process(world, 9, seed, 1)
  const onServer = Effect.runSyncWith(Context.omit(References.Scheduler)(server.context))
  const open = <A, E>(make: Effect.Effect<A, E, Scope.Scope>) => onServer(Scope.provide(make, Scope.makeUnsafe()))
  const memory = open(Memory.make({ store: Memory.makeStoreUnsafe({ clock: server.clock }) }))
  const holdersOf = (key: string) => onServer(Lock.on(memory).inspect(key))
  const [downFrom, downUntil] = mix === "outage" ? [random() * 1500, 1500 + random() * 6000] : [-1, -1]

  const overNetwork =
    <R extends { readonly key: string }, A>(
      process: Process,
      verb: (request: R) => Effect.Effect<A, LockBackendError>
    ) =>
    (request: R) =>
      Effect.callback<A, LockBackendError>((resume) => {
        const reply = (exit: Exit.Exit<A, LockBackendError>) =>
          void world.after(random() * latency, () => resume(exit), process)
        const fail = (outcome: "none" | "unknown") =>
          reply(
            Exit.fail(backendError("network", "acquire", request.key, new Unreachable({ detail: "down", outcome })))
          )
        const fault = mix === "lossy" && random() < 0.08 ? pick("request", "reply", "late") : undefined
        if (fault === "request" || fault === "late") fail("unknown")
        if (fault === "request") return
        world.after(random() * (fault === "late" ? 3000 : latency), () => {
          if (world.now > downFrom && world.now < downUntil) return fail("none")
          const answer = onServer(verb(request))
          if (fault === "reply") fail("unknown")
          else if (fault === undefined) reply(Exit.succeed(answer))
        })
      })

  const tryAcquire: typeof memory.tryAcquire = (request) =>
    Effect.map(memory.tryAcquire(request), (reply) => {
      const call = callsById.get(request.metadata["call"])
      if (call !== undefined && reply._tag === "Acquired") call.ticketAt = world.now
      return reply
    })

  const processes = [0, 1, 2].map((id) => new Process(world, id, seed, 1))
  const backends = processes.map((process) => {
    if (mix === "skew") process.setWall((random() - 0.5) * pick(100, 4000, 7_200_000))
    return open(LockBackend.make({
      name: "network",
      capabilities: memory.capabilities,
      connections: pick(undefined, 2),
      defaults: { handOver: pick<false | number>(false, 250) },
      tryAcquire: overNetwork(process, tryAcquire),
      renew: overNetwork(process, memory.renew),
      release: overNetwork(process, memory.release),
      inspect: overNetwork(process, memory.inspect),
      break: overNetwork(process, memory.break!)
    }))
  })

  const stagesOf = (call: Call): Stages => ({
    enter: Effect.sync(() => {
      const other = calls.find(({ endedAt, process, startedAt }) =>
        startedAt !== undefined && endedAt === undefined && !process.dead
      )
      if (other !== undefined) faults.push(`#${call.index} overlaps #${other.index}`)
      call.startedAt = world.now
    }),
    finish: Effect.sync(() => void (call.isComplete = true)),
    leave: Effect.gen(function*() {
      if (!call.isComplete) {
        call.stoppedAt = world.now
        yield* Effect.sleep(call.stops)
      }
      call.endedAt = world.now
      if (!isCalm || call.isInterrupted) return
      // Even if its scope stays open, stopped work soon has neither its lock nor its permit.
      if (call.isComplete) return
      world.after(1000, () => {
        const isKept = (key: string) => holdersOf(key).some(({ ownerId }) => callsById.get(ownerId) === call)
        for (const key of ["key", "slots"].filter(isKept)) faults.push(`#${call.index} keeps ${key}`)
      })
    })
  })

  const start = (call: Call) => {
    const { index, process } = call
    call.calledAt = world.now
    let ids = 0
    const services = process.context.pipe(
      Context.add(LockBackend, backends[process.id]!),
      Context.add(Logger.CurrentLoggers, new Set([Logger.make(({ message }) => void warnings.push(String(message)))])),
      Context.add(References.MinimumLogLevel, "Warn"),
      Context.add(OwnerIds, () => {
        callsById.set(`c${index}-${++ids}`, call)
        return `c${index}-${ids}`
      })
    )
    const fiber = Effect.runForkWith(services)(programOf(call, stagesOf(call)))
    fiber.addObserver((exit) => call.outcome = outcomeOf(exit))
    if (mix !== "interrupts" || random() >= 0.35) return
    call.isInterrupted = true
    world.after(random() * pick(4 * latency, 600), () => fiber.interruptUnsafe(), process)
  }

  const times: Array<number> = []
  for (let index = 0, count = 2 + Math.floor(random() * 9); index < count; index++) {
    times.push((times.at(-1) ?? 0) + random() * pick(0, 0, 5, 300, 1500))
    const isPlain = random() < 0.15
    const call: Call = {
      index,
      process: pick(...processes),
      form: isPlain ? pick("guard", "plain scope") : pick(...forms),
      isPlain,
      rank: isRanked ? index + random() * 4 : undefined,
      takes: pick(0, 20, 600, 5000),
      // Sometimes the work needs longer than the ttl to stop.
      stops: pick(0, 0, 0, 40, 900, mix === "healthy" ? 45_000 : 0)
    }
    calls.push(call)
    world.after(times[index]!, () => call.process.dead || start(call), call.process)
  }
  const faultAt = pick(...times) + random() * pick(6 * latency, 600)
  if (mix === "crash") world.after(faultAt, () => processes[0]!.kill())
  if (mix === "pause") world.after(faultAt, () => processes[0]!.pause(random() * 8000, false))
  const isUnhealthy = (backend: LockBackend["Service"]) => BackendState.peek(backend).health?.()._tag === "Failure"
  for (let at = 0; isCalm && at < 8000; at += 170) {
    world.after(at, () => backends.some(isUnhealthy) && faults.push("a health check fails"))
  }

  if (!world.run(400_000)) faults.push("the history never ends")
  for (const { alive, id } of processes.filter(({ dead }) => !dead)) {
    const { state } = backends[id]!.slot
    const isStateLeft = state instanceof BackendState && [...state.grants, ...state.queues.values()].length > 0
    if (alive.includes("fiber") || isStateLeft) faults.push(`process ${id} keeps a fiber, a grant or a queue`)
  }
  if (isCalm && ["key", "slots"].some((key) => holdersOf(key).length > 0)) faults.push("a lock is left held")
  return { mix, isCalm, isRanked, latency, calls, warnings, faults }
}

// -----------------------------------------------------------------------------
// internal
// -----------------------------------------------------------------------------

/** What a call's work does when it begins, when it is complete, and when it ends for any reason. */
type Stages = Readonly<Record<"enter" | "finish" | "leave", Effect.Effect<void>>>

const programOf = (call: Call, { enter, finish, leave }: Stages): Effect.Effect<unknown, unknown, LockBackend> => {
  const options: LockOptions = call.isPlain ? {} : { supersede: call.rank === undefined || { rank: call.rank } }
  const lock = withLock("key", options)
  const resource = Effect.acquireRelease(enter, () => leave)
  const body = Effect.andThen(Effect.sleep(call.takes), finish)
  const work = Effect.scoped(Effect.andThen(resource, body))
  const inScope = lock.pipe(Effect.andThen(resource), Effect.andThen(body))
  switch (call.form) {
    case "guard":
      return Lock.guard(work, "key", options)
    case "Lock.scoped":
      return Lock.scoped(inScope)
    case "plain scope":
      return Effect.scoped(inScope)
    case "stopOnLoss":
      return Lock.stopOnLoss(Effect.scoped(inScope))
    case "lease.guard":
      return Effect.scoped(Effect.flatMap(lock, (lease) => Effect.andThen(resource, lease.guard(body))))
    case "layer":
      // The application outlives its stopped worker by ten minutes.
      return Effect.scoped(Effect.gen(function*() {
        const layer = Layer.effect(Worker, Effect.flatMap(lock, (lease) => Effect.forkScoped(lease.guard(work))))
        const worker = Context.get(yield* Layer.build(layer), Worker)
        yield* Effect.tapError(Fiber.join(worker), () => Effect.sleep("10 minutes"))
      }))
    case "stalled reader":
      return Effect.scoped(Effect.gen(function*() {
        const leases: Array<Lease> = [yield* lock, yield* Permits.make("slots", 1).takeScoped(1)]
        const [inner, outer] = call.index % 2 === 1 ? leases : leases.toReversed()
        const source = Stream.unwrap(Effect.as(resource, Stream.forever(Stream.make(1))))
        let chunks = 0
        // The reader takes one chunk, and then none for ten minutes.
        const read = () => ++chunks === 1 ? Effect.sleep("10 minutes") : finish
        yield* source.pipe(Lock.guardStream(inner!), Lock.guardStream(outer!), Stream.take(2), Stream.runForEach(read))
      }))
  }
}

class Worker extends Context.Service<Worker, Fiber.Fiber<void, unknown>>()("Worker") {}
