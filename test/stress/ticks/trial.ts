/** Runs a job on several machines, injects faults into its runner and its standbys, and checks each tick. */
import { Effect, type Scope } from "effect"
import * as path from "node:path"
import { hostTime } from "../../../src/cli/drill/time.ts"
import { releasedCopy } from "../torture/packageCopies.ts"
import { randomOf } from "../torture/plan.ts"
import type { Testbed } from "../torture/testbeds.ts"
import { type WorkerPool, workerPool } from "../torture/workerPool.ts"
import {
  type Fault,
  type Hit,
  isRound,
  isTakenOver,
  type Note,
  type Outcome,
  outcomeOf,
  type Replacement
} from "./checker.ts"
import type { MachineSetup, Order } from "./messages.ts"

export interface Options {
  readonly testbed: Testbed
  readonly seed: string
  /** A round each, in an order that the seed decides. */
  readonly faults: ReadonlyArray<Fault>
  /** Jobs of three machines each, which share the rounds and know nothing of each other. */
  readonly jobs: number
  /** Seconds from tick to tick. */
  readonly every: number
  /** A version of `test/released`. Some machines run it, and each fourth replacement is a rollback to it. */
  readonly beside?: string | undefined
  readonly onProgress?: (progress: { readonly remaining: number; readonly again: number }) => void
  readonly onWrong?: (what: string) => void
}

export interface Round {
  readonly fault: Fault
  readonly isTakenOver: boolean
  readonly isTwice: boolean
  /** The versions of the tick's runs, in order. */
  readonly versions: ReadonlyArray<"present" | "released">
  /** Machines of the released version have replaced all of this one. */
  readonly isRollback: boolean
}

export interface Report {
  readonly testbed: Testbed
  readonly rounds: ReadonlyArray<Round>
  /** Rounds that a machine was too slow for, and that were done again: why. */
  readonly again: ReadonlyArray<string>
  readonly outcomes: ReadonlyArray<Outcome>
  /** Descriptions of the violations, with the machines' messages. */
  readonly wrong: ReadonlyArray<string>
}

const worker = path.join(import.meta.dirname, "worker.ts")
/** The longest wait for a machine, in milliseconds. It allows for a busy host. */
const maxWaitMillis = 180_000
/** The trial fails if this many rounds in a row miss their moment. */
const maxMissedRounds = 30

export const trial = (options: Options): Effect.Effect<Report, never, Scope.Scope> =>
  Effect.gen(function*() {
    const { beside, every, faults, testbed, jobs, onProgress, onWrong = () => {}, seed } = options
    const { direct: backend } = yield* testbed.open(0)
    const copy = beside === undefined ? undefined : yield* releasedCopy(beside, "test/stress/ticks")
    const random = randomOf(`${seed} ${testbed.name}`)
    const order = faults.map((fault) => ({ fault, sortKey: random() })).sort((a, b) => a.sortKey - b.sortKey)
    let [remaining, again] = [order.length, 0]
    const reports = yield* Effect.forEach(
      Array.from({ length: jobs }, (_, job) => job),
      (job) =>
        Effect.scoped(play({
          setup: { backend, key: `job ${job}`, every, lasts: 200 * every },
          releasedWorker: copy && path.join(copy, "test/stress/ticks/worker.ts"),
          random: randomOf(`${seed} ${testbed.name} ${job}`),
          faults: order.filter((_, nth) => nth % jobs === job).map(({ fault }) => fault),
          onRound: (counts) => {
            if (counts) remaining--
            else again++
            onProgress?.({ remaining, again })
          },
          onWrong
        })),
      { concurrency: "unbounded" }
    )
    return {
      testbed,
      rounds: reports.flatMap(({ rounds }) => rounds),
      again: reports.flatMap(({ again }) => again),
      outcomes: reports.flatMap(({ outcomes }) => outcomes),
      wrong: reports.flatMap(({ wrong }) => wrong)
    }
  })

interface Play {
  readonly setup: MachineSetup
  readonly releasedWorker: string | undefined
  readonly random: () => number
  readonly faults: ReadonlyArray<Fault>
  readonly onRound: (counts: boolean) => void
  readonly onWrong: (what: string) => void
}

type Begun = Extract<Note, { readonly tag: "begins" }>

/** One job: a round begins with a run, and is over when the next tick's begins. */
const play = (
  { faults, onRound, onWrong, random, releasedWorker, setup }: Play
): Effect.Effect<Omit<Report, "testbed">, never, Scope.Scope> =>
  Effect.gen(function*() {
    const notes: Array<Note> = []
    const hits: Array<Hit> = []
    const rounds: Array<Round> = []
    const again: Array<string> = []
    const wrong: Array<string> = []
    const fleet: Fleet = { machines: [0, 1, 2], spares: [3, 4, 5], catchesUp: false, generation: 0 }
    const releasedLives = new Set<string>()
    const isReleased = (machine: number) =>
      releasedWorker !== undefined
      && generations[(fleet.generation + Number(fleet.spares.includes(machine))) % generations.length]![machine % 3]!
    const remaining = [...faults]
    const pool = yield* workerPool<Order>(
      (machine) => isReleased(machine) ? releasedWorker! : worker,
      (machine, life): MachineSetup => {
        if (isReleased(machine)) releasedLives.add(life)
        return fleet.spares.includes(machine)
          ? { ...setup, isSpare: true, catchesUp: remaining[0] === "down" }
          : { ...setup, catchesUp: fleet.catchesUp }
      },
      (line, life) => notes.push({ ...JSON.parse(line), life })
    )
    for (const each of fleet.machines) pool.start(each)

    const isThere = (tick: number) => (machine: number) =>
      notes.some((note) => note.tag === "ready" && note.life === pool.nameOf(machine) && note.wall < tick)
    const next = Effect.fnUntraced(function*(after: number) {
      if (needsSpares(remaining[0])) {
        for (const each of fleet.spares) pool.start(each)
        if (!(yield* allReport("loaded", fleet.spares.map(pool.nameOf), notes))) return undefined
      }
      const since = hostTime()
      return yield* found(() =>
        notes.slice(-20).find((note): note is Begun =>
          note.tag === "begins" && note.at > since && note.tick > after && fleet.machines.every(isThere(note.tick))
        )
      )
    })

    const show = (outcome: Outcome) =>
      [`tick ${outcome.tick}:`, ...outcome.wrong, ...historyOf(outcome, notes, hits, setup)].join("\n  ")

    const outcomesOf = (from: number, to: number) =>
      Array.from(
        { length: (to - from) / (1000 * setup.every) },
        (_, nth) => outcomeOf(from + nth * 1000 * setup.every, notes, hits)
      )

    const first = yield* next(0)
    let run = first
    let missedRounds = 0
    while (run !== undefined && remaining.length > 0 && missedRounds < maxMissedRounds) {
      const fault = remaining.shift()!
      const from = run.tick
      const hit = yield* inject(fault, run, { pool, fleet, hits, notes, random, setup })
      const tick = hit?.tick ?? from
      run = yield* next(tick)
      const outcome = outcomeOf(tick, notes, hits)
      const wrong = outcomesOf(from, run?.tick ?? tick).filter(({ wrong }) => wrong.length > 0)
      if (wrong.length === 0 && (hit === undefined || !isRound(outcome, hit))) {
        again.push(`${fault}: ${outcome.done === 0 ? outcome.missed.join(", ") : "it came too late"}`)
        remaining.push(fault)
        missedRounds++
        onRound(false)
        // Its spares are not there yet.
        if (remaining.length === 1 && run !== undefined && needsSpares(fault)) run = yield* next(run.tick)
        continue
      }
      missedRounds = 0
      rounds.push({
        fault,
        isTakenOver: hit !== undefined && isTakenOver(outcome, hit),
        isTwice: outcome.done > 1,
        versions: outcome.runs.map(({ life }) => releasedLives.has(life) ? "released" : "present"),
        isRollback: needsSpares(fault) && fleet.machines.every(isReleased)
      })
      onRound(true)
      for (const each of wrong) onWrong(show(each))
    }
    if (missedRounds === maxMissedRounds) wrong.push(`${maxMissedRounds} rounds in a row did not count`)
    if (run === undefined) wrong.push(`no machine has started the job for ${maxWaitMillis / 1000} s`)

    const outcomes = outcomesOf(first?.tick ?? 0, run?.tick ?? 0)
    wrong.push(...outcomes.filter(({ wrong }) => wrong.length > 0).map(show))
    return { rounds, again, outcomes, wrong: [...wrong, ...pool.complaints()] }
  })

/** The workers that have the job, and those that will replace them. */
interface Fleet {
  machines: ReadonlyArray<number>
  spares: ReadonlyArray<number>
  catchesUp: boolean
  /** How often they were replaced. */
  generation: number
}

/** Which machines have the released version: some, none, and all. Most rounds should have both versions. */
const generations = [[true, false, true], [false, true, false], [false, false, false], [true, true, true]]

const needsSpares = (fault: Fault | undefined): boolean => fault === "deploy" || fault === "down"

interface Stage extends Pick<Play, "random" | "setup"> {
  readonly pool: WorkerPool<Order>
  readonly fleet: Fleet
  readonly hits: Array<Hit>
  readonly notes: ReadonlyArray<Note>
}

/** Injects a fault and undoes it. Returns `undefined` if the moment for the fault does not come. */
const inject = (
  fault: Fault,
  { life, tick }: Begun,
  { pool, fleet, hits, notes, random, setup: { every, lasts } }: Stage
): Effect.Effect<Hit | undefined> =>
  Effect.gen(function*() {
    const { machines, spares } = fleet
    const period = 1000 * every
    const [moment, size] = [random() * lasts, random()]
    const machineOf = (life: string) => machines.find((each) => pool.nameOf(each) === life)!
    const runner = machineOf(life)
    const bystander = machines.filter((each) => each !== runner)[size < 0.5 ? 0 : 1]!
    const note = (machine: number, of = tick): Hit => {
      const hit = { fault, tick: of, life: pool.nameOf(machine), at: hostTime(), until: Infinity }
      hits.push(hit)
      return hit
    }
    const stop = Effect.fnUntraced(function*<A>(machine: number, meanwhile: Effect.Effect<A>) {
      const hit = note(machine)
      pool.pause(machine)
      const found = yield* meanwhile
      pool.resume(machine)
      hit.until = hostTime()
      return { found, hit }
    })
    const end = Effect.fnUntraced(function*(machine: number, of = tick) {
      const hit = note(machine, of)
      yield* fault === "terminate" ? pool.terminate(machine) : pool.kill(machine)
      pool.start(machine)
      return hit
    })
    const reported = <A extends Note>(is: (note: Note) => note is A) =>
      found(() => notes.slice(-20).find(is), 3000 * every)
    const replaced = (hit: Hit, until: number): Hit => {
      const replacement: Replacement = { from: tick, until, lives: spares.map(pool.nameOf), period }
      hits.push({ ...hit, replacement })
      Object.assign(fleet, { machines: spares, spares: machines, catchesUp: fault === "down" })
      fleet.generation++
      return hit
    }

    switch (fault) {
      case "kill":
      case "terminate":
        yield* Effect.sleep(moment)
        return yield* end(runner)
      // Some are back before anybody has noticed, some when the next tick is over.
      case "stop":
        yield* Effect.sleep(moment)
        return (yield* stop(runner, Effect.sleep(600 * every * random()))).hit
      case "stop-bystander":
        yield* Effect.sleep(moment)
        return (yield* stop(bystander, Effect.sleep(1200 * every * random()))).hit
      case "kill-once-done": {
        pool.send(runner, { tag: "linger", millis: 400 })
        const done = yield* reported((note): note is Note & { readonly tag: "done" } =>
          note.tag === "done" && note.tick === tick && note.life === life
        )
        return done === undefined ? undefined : yield* end(runner)
      }
      case "kill-before-late": {
        const { found: next } = yield* stop(
          bystander,
          reported((note): note is Begun => note.tag === "begins" && note.tick > tick)
        )
        if (next === undefined) return undefined
        yield* Effect.sleep(lasts / 2 + moment / 4)
        return yield* end(machineOf(next.life), next.tick)
      }
      // If the runner is not the last to end, another old machine may take over, and is then interrupted too.
      case "deploy": {
        for (const each of machines) pool.send(each, { tag: "hold" })
        yield* Effect.sleep(moment / 2)
        const order = machines.filter((each) => each !== runner).toSpliced(
          size < 0.5 ? 2 : size < 0.75 ? 1 : 0,
          0,
          runner
        )
        const ended: Array<Hit> = []
        for (const [nth, old] of order.entries()) {
          pool.send(spares[nth]!, { tag: "start" })
          yield* allReport("ready", [pool.nameOf(spares[nth]!)], notes)
          yield* Effect.sleep(random() * lasts / 4)
          ended.push(note(old))
          yield* pool.terminate(old)
        }
        return replaced(ended[order.indexOf(runner)]!, Date.now())
      }
      case "down": {
        yield* reported((note): note is Note & { readonly tag: "ended" } => note.tag === "ended" && note.tick >= tick)
        for (const each of machines) note(each)
        yield* Effect.forEach(machines, size < 0.5 ? pool.kill : pool.terminate, { concurrency: "unbounded" })
        // The lease of a machine that was killed at a bad moment has expired by then.
        const missed = (Math.ceil((Date.now() + 1000) / period) + (random() < 0.25 ? 1 : 0)) * period
        yield* Effect.sleep(missed + 50 + random() * period / 2 - Date.now())
        const hit = { fault, tick: missed, life: "all", at: hostTime(), until: Infinity }
        const until = Date.now()
        for (const each of spares) pool.send(each, { tag: "start" })
        return replaced(hit, until)
      }
    }
  })

/** The faults and messages within three periods of a tick, one on each line. Times count from the tick. */
const historyOf = (
  { tick }: Outcome,
  notes: ReadonlyArray<Note>,
  hits: ReadonlyArray<Hit>,
  { every }: MachineSetup
): ReadonlyArray<string> => {
  const from = hostTime() - (Date.now() - tick)
  return [...notes, ...hits].filter(({ at }) => Math.abs(at - from) < 3000 * every)
    .sort((a, b) => a.at - b.at)
    .map(({ at, ...what }) => `${((at - from) / 1000).toFixed(3)} s: ${JSON.stringify(what)}`)
}

/** Waits until each of these processes has reported the event. */
const allReport = (tag: Note["tag"], lives: ReadonlyArray<string>, notes: ReadonlyArray<Note>) =>
  found(() => lives.every((life) => notes.some((note) => note.tag === tag && note.life === life)) || undefined)

/** Polls until `find` returns a value, or the time is over. */
const found = <A>(find: () => A | undefined, millis = maxWaitMillis): Effect.Effect<A | undefined> =>
  Effect.gen(function*() {
    const giveUpAt = hostTime() + millis
    for (;;) {
      const one = find()
      if (one !== undefined || hostTime() > giveUpAt) return one
      yield* Effect.sleep("10 millis")
    }
  })
