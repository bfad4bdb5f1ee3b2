/** Runs programs that increment one counter under one lock while a topology's faults happen, and checks the result. */
import { Effect, Exit, Fiber } from "effect"
import { overlapsOf, showOverlap } from "../../../src/cli/drill/checker.ts"
import { counterServer, type Counts } from "../../../src/cli/drill/counterServer.ts"
import type { Hold } from "../../../src/cli/drill/history.ts"
import { hostTime, until } from "../../../src/cli/drill/time.ts"
import type { Span } from "../../../src/cli/drill/timeline.ts"
import { type Child, start } from "../../support/children.ts"
import { randomOf } from "../torture/plan.ts"
import { key, type Task } from "./task.ts"
import type { Topology } from "./topologies.ts"

export interface Trial {
  readonly topology: Topology
  readonly seed: string
  readonly ttl: number
  /** Of each program. */
  readonly increments: number
  /** Each event once only, and no hold takes seconds. */
  readonly isShort?: boolean
}

export interface Outcome {
  readonly trial: Trial
  /** Increments that programs count as done. */
  readonly acknowledged: number
  readonly counter: number
  readonly overlaps: ReturnType<typeof classifyOverlaps>
  readonly counts: Counts
  readonly millis: number
  /** What went wrong with the programs themselves, in words. */
  readonly complaints: ReadonlyArray<string>
}

/** Processes for any number of trials, at once or one after another. */
export const programs = (count: number, ...args: ReadonlyArray<"careless">) =>
  Effect.gen(function*() {
    const children = yield* Effect.forEach(
      Array.from({ length: count }),
      () => start(import.meta.resolve("./program.ts"), args),
      { concurrency: "unbounded" }
    )
    for (const child of children) yield* child.expect("ready")
    return children
  })

/** A trial fails if nothing is written for this long. It allows for a busy machine, a failover and an outage. */
const stuckAfter = 120_000

export const run = (trial: Trial, children: ReadonlyArray<Child>): Effect.Effect<Outcome> =>
  Effect.scoped(Effect.gen(function*() {
    const { increments, isShort = false, seed, topology, ttl } = trial
    const server = yield* counterServer
    const written = () => server.history().counters.get(key)?.written ?? 0
    const acknowledged = increments * children.length
    const deployment = yield* topology.open({
      isShort,
      random: randomOf(`${seed} ${topology.name} ${ttl}`),
      reach: (share) => Effect.asVoid(until(() => written() >= share * acknowledged))
    })
    const startedAt = hostTime()
    const names = children.map((_, program) => `program ${program}`)
    for (const [program, child] of children.entries()) {
      const name = names[program]!
      const task: Task = {
        socket: server.socket,
        name,
        seed: `${seed} ${name}`,
        ttl,
        increments,
        isShort,
        access: deployment.accessOf(program)
      }
      yield* child.say(JSON.stringify(task))
    }
    const complaints: Array<string> = []
    const events = yield* deployment.events.pipe(
      Effect.onExit((exit) =>
        Effect.sync(() => {
          if (Exit.hasDies(exit)) complaints.push(String(exit))
        })
      ),
      Effect.forkChild
    )
    let last = { written: 0, at: hostTime() }
    const isStuck = () => {
      if (written() > last.written) last = { written: written(), at: hostTime() }
      return hostTime() - last.at > stuckAfter
    }
    yield* until(() => server.finished.size === children.length || isStuck())
    yield* Fiber.interrupt(events)
    complaints.push(
      ...names.flatMap((name) =>
        server.finished.get(name) ?? [`${name} did not finish: nothing was written for ${stuckAfter / 1000} s`]
      )
    )
    return {
      trial,
      acknowledged,
      counter: server.history().counters.get(key)?.value ?? 0,
      overlaps: classifyOverlaps(server.history().holds, deployment.lossWindows ?? []),
      counts: server.counts,
      millis: hostTime() - startedAt,
      complaints
    }
  }))

/** Descriptions of an outcome's violations. */
export const faultsOf = ({ acknowledged, complaints, counter, overlaps }: Outcome): ReadonlyArray<string> => [
  ...complaints,
  ...overlaps.found,
  ...(counter === acknowledged ? [] : [`the counter is ${counter} after ${acknowledged} increments`])
]

/** Excuses an overlap if the server may have lost the earlier lock. Then only the fence separates the two holders. */
export const classifyOverlaps = (holds: ReadonlyArray<Hold>, lossWindows: ReadonlyArray<Span>) => {
  const all = overlapsOf(holds)
  const found = all.filter(([earlier, later]) =>
    !lossWindows.some(({ from, to }) => earlier.askedAt <= to && later.grantedAt >= from)
  )
  return { found: found.map(showOverlap), excused: all.length - found.length }
}
