/**
 * The torture of one backend: workers that increment counters under locks, a nemesis that does to them and to the servers
 * what can happen, and a verdict. With `permits` they all fight for one name: for permits, as readers, and for all of it.
 */
import { NodeServices } from "@effect/platform-node"
import { Effect, Exit, Fiber, Schedule, type Scope } from "effect"
import { Lock, LockBackend } from "effect-lock"
import * as path from "node:path"
import { judgeAftermath } from "../../../src/cli/drill/checker.ts"
import { type CounterServer, counterServer, type Counts } from "../../../src/cli/drill/counterServer.ts"
import { hostTime, until } from "../../../src/cli/drill/time.ts"
import { isEarly } from "../../released/versions.ts"
import type { Arena, Ground } from "./arenas.ts"
import { releasedWorker } from "./copies.ts"
import { type Crew, crew as makeCrew, slack } from "./crew.ts"
import type { Flaw, WorkerSetup } from "./messages.ts"
import { heal, strike } from "./nemesis.ts"
import * as Parts from "./parts.ts"
import { plan, type Stroke } from "./plan.ts"
import { judge, type Rule, type Sight, sightOf, type Violation } from "./witness.ts"
import { backendOf } from "./workerBackend.ts"
import type { Lane } from "./works.ts"

export interface Options {
  readonly ground: Ground
  readonly seed: string
  /** Milliseconds of faults; getting ready before, and healing after, come on top. */
  readonly millis: number
  readonly workers: number
  readonly keys: number
  /** Milliseconds between two faults, from and to. */
  readonly every: readonly [number, number]
  /** What the workers' processes run; a copy of it, for code that is wrong on purpose. */
  readonly worker?: string
  /** The limit of a semaphore: workers take parts of one lock, and `keys` is not used. */
  readonly permits?: number | undefined
  /** A released commit: one more process runs it. If it knows no parts, it takes all of the lock of `permits`. */
  readonly beside?: string | undefined
  readonly flaw?: Flaw | undefined
  /** End at the first violation of this rule. */
  readonly untilCaught?: Rule
  readonly onProgress?: (progress: Progress) => void
}

export interface Progress {
  readonly ground: string
  readonly phase: "getting ready" | "under fire" | "healing" | "counting permits" | "going home"
  readonly counts: Counts
  readonly faults: number
}

export interface Report {
  readonly ground: Ground
  readonly seed: string
  readonly counts: Counts
  readonly strokes: ReadonlyArray<Stroke>
  readonly faults: ReadonlyMap<string, number>
  readonly recoveries: ReadonlyMap<string, number | undefined>
  readonly violations: ReadonlyArray<Violation>
  readonly processes: number
  /** The rules that it was judged by. */
  readonly rules: ReadonlyArray<Rule>
  /** Of a run with `permits`. */
  readonly parts:
    | (Sight & Parts.Returns & { readonly limit: number; readonly heldBeside: number | undefined })
    | undefined
}

const worker = path.join(import.meta.dirname, "worker.ts")

export const torture = (options: Options): Effect.Effect<Report, never, Scope.Scope> =>
  Effect.gen(function*() {
    const { beside, flaw, ground, millis, permits, seed } = options
    const workers = options.workers + (beside === undefined ? 0 : 1)
    const isBeside = (worker: number) => worker === options.workers
    const takesAll = (worker: number) =>
      beside !== undefined && (isEarly(beside) || ground.hasNoPartsIn === beside) && isBeside(worker)
    const rules: ReadonlyArray<Rule> = permits === undefined ? ground.rules : [...ground.rules, "P1", "P2", "P3"]
    const plain = Array.from({ length: options.keys }, (_, index): Lane => ({ work: "lock", keys: [`key ${index}`] }))
    const lanes = permits === undefined ? ground.lanes ?? plain : Parts.lanesOf(permits, true)
    const keys = [...new Set(lanes.flatMap(({ keys }) => keys))]
    const counter = yield* counterServer
    const arena = yield* ground.open(workers)
    const stopped = new Set<string>()
    const older = beside === undefined ? undefined : yield* releasedWorker(beside)
    const crew = yield* makeCrew(
      (index) => (isBeside(index) ? older : options.worker) ?? worker,
      (worker, name): WorkerSetup => ({
        name,
        socket: counter.socket,
        seed: `${seed} ${name}`,
        lanes: takesAll(worker) ? Parts.writing : lanes,
        ttl: ground.ttl,
        backend: arena.setupFor(worker),
        flaw
      }),
      (lanes, name) => lanes === "0" && stopped.add(name)
    )
    const historySoFar = () => counter.history({ kills: crew.kills, dataLosses: arena.dataLosses })
    const everybody = Array.from({ length: workers }, (_, index) => index)
    const strokes = plan({
      seed: `${seed} ${ground.name}`,
      millis,
      workers,
      servers: arena.servers,
      choices: permits === undefined ? ground.choices : ground.choices.map(Parts.weighed),
      every: options.every
    })

    let phase: Progress["phase"] = "getting ready"
    const faults = new Map<string, number>()
    const tell = Effect.sync(() =>
      options.onProgress?.({
        ground: ground.name,
        phase,
        counts: counter.counts,
        faults: [...faults.values()].reduce((sum, n) => sum + n, 0)
      })
    )
    yield* Effect.forkScoped(Effect.repeat(tell, Schedule.spaced("1 second")))

    const startAll = Effect.suspend(() => {
      for (const each of everybody) crew.start(each)
      return until(() => everybody.every((each) => counter.connected.has(crew.nameOf(each))), slack)
    })
    yield* startAll
    phase = "under fire"
    const onStroke = ({ fault }: Stroke) => faults.set(fault, (faults.get(fault) ?? 0) + 1)
    const nemesis = yield* Effect.forkChild(strike(strokes, arena, crew, ground.ttl, onStroke))
    const isCaught = () => options.untilCaught !== undefined && judge(historySoFar(), [options.untilCaught]).length > 0
    yield* until(isCaught, millis)
    yield* isCaught() ? Fiber.interrupt(nemesis) : Fiber.join(nemesis)

    phase = "healing"
    yield* heal(arena, crew, workers)
    // From now on callers are patient, so each size of a part has to get its turn.
    if (permits !== undefined) {
      const order = { tag: "lanes", lanes: Parts.lanesOf(permits, false) } as const
      for (const each of everybody) if (!takesAll(each)) crew.send(each, order)
    }
    const healedAt = hostTime()
    const recovered = (key: string) => {
      const at = counter.acquiredAt.get(key)
      return at === undefined || at <= healedAt ? undefined : at - healedAt
    }
    // What was caught need not go on.
    const awaited = options.untilCaught !== undefined ? [] : permits === undefined ? keys : Parts.namesOf(permits)
    yield* until(() => awaited.every((key) => recovered(key) !== undefined), ground.ttl + 2000 + slack)
    const recoveries = new Map(awaited.map((key) => [key, recovered(key)]))

    // A run without a write counts as failed, and on a busy machine the first write may come only now.
    yield* until(() => counter.counts.writes > 0, slack)

    let returns = Parts.untried
    if (permits !== undefined && options.untilCaught === undefined) {
      phase = "counting permits"
      const history = historySoFar
      returns = yield* Parts.count({ ground, arena, crew, everybody, takesAll, limit: permits, stopped, history })
      // The new processes work on what the dead ones have left.
      const diedAt = hostTime()
      yield* startAll
      yield* until(() => awaited.some((key) => (counter.acquiredAt.get(key) ?? 0) > diedAt), slack)
    }

    phase = "going home"
    const residue = options.untilCaught !== undefined ? [] : yield* goHome(ground, workers, keys, counter, crew, arena)
    const history = historySoFar()
    yield* Effect.forEach(everybody, crew.kill, { concurrency: "unbounded" })
    const aftermath = { recoveries, residue, complaints: crew.complaints() }
    const violations = [...judge(history, rules), ...returns.violations, ...judgeAftermath(aftermath)]
    const heldBeside = beside === undefined
      ? undefined
      : history.holds.filter(({ worker }) => worker.startsWith(`worker ${options.workers}.`)).length
    return {
      ground,
      seed,
      counts: counter.counts,
      strokes,
      faults,
      recoveries,
      violations,
      processes: crew.started(),
      rules,
      parts: permits === undefined ? undefined : { ...sightOf(history), ...returns, limit: permits, heldBeside }
    }
  })

/** Workers close everything and end; what is left of them and on the servers, in words. */
const goHome = (
  ground: Ground,
  workers: number,
  keys: ReadonlyArray<string>,
  counter: CounterServer,
  crew: Crew,
  arena: Arena
): Effect.Effect<ReadonlyArray<string>> =>
  Effect.gen(function*() {
    const residue: Array<string> = []
    const everybody = Array.from({ length: workers }, (_, index) => index)
    for (const each of everybody) crew.send(each, { tag: "finish" })
    yield* until(() => everybody.every(crew.hasEnded), slack)
    for (const each of everybody) {
      const name = crew.nameOf(each)
      const left = counter.finished.get(name)
      if (left === undefined) residue.push(`${name} did not close its backend within ${slack} ms`)
      else if (!crew.hasEnded(each)) residue.push(`${name} closed everything and did not end`)
      residue.push(...(left ?? []).map((what) => `${name}: ${what}`))
    }
    const held = yield* whatIsHeld(arena, keys, ground.ttl + slack)
    return [...residue, ...held, ...(yield* arena.residue)]
  })

/** Keys that are still held when every lease has had the time to end. */
const whatIsHeld = (
  arena: Arena,
  keys: ReadonlyArray<string>,
  patience: number
): Effect.Effect<ReadonlyArray<string>> =>
  Effect.scoped(Effect.gen(function*() {
    const backend = yield* Effect.orDie(backendOf(arena.direct))
    const giveUpAt = hostTime() + patience
    for (;;) {
      const looks = yield* Effect.forEach(keys, (key) =>
        Effect.map(
          Effect.exit(Effect.provideService(Lock.inspect(key), LockBackend, backend)),
          (exit) => {
            if (Exit.isFailure(exit)) return [`${key} can't be looked at`]
            return exit.value.map(({ ownerId }) => `${key} is still held by ${ownerId}`)
          }
        ))
      const held = looks.flat()
      if (held.length === 0 || hostTime() > giveUpAt) return held
      yield* Effect.sleep("200 millis")
    }
  })).pipe(Effect.provide(NodeServices.layer))
