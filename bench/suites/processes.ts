/** Processes that want the same locks at the same time. */
import type { Location, Reference } from "../harness/Contestant.ts"
import type { Effort } from "../harness/Effort.ts"
import { type Child, start, warmedUp } from "../harness/fork.ts"
import type { MemberAnswer } from "../harness/tasks.ts"
import type { Counted, Counter } from "./rounds.ts"

/** One of them. */
export interface Member {
  readonly contestant: Reference
  readonly waiters: number
  /** The longest that a caller rests between two locks, in milliseconds. */
  readonly rest: number
}

export interface Competition {
  readonly members: ReadonlyArray<Member>
  readonly location: Location
  readonly effort: Effort
  /** How long a holder works, in milliseconds. */
  readonly work: number
  /** The number of locks, each with its own callers in every member. By default, one. */
  readonly keys?: number | undefined
  /** Returns how many connections the members have open. */
  readonly openConnections?: (() => number) | undefined
  readonly counter?: Counter | undefined
  /** Commands that their clients send, for the counter. */
  readonly sends?: ReadonlyArray<string> | undefined
}

export interface Competed {
  /** By member. */
  readonly answers: ReadonlyArray<MemberAnswer>
  /** When the first turn and when the last one was counted. */
  readonly from: number
  readonly until: number
  readonly count: Counted | undefined
  /** The most connections that were seen open at once, while locks were counted. */
  readonly connections: number | undefined
}

const now = (): number => Number(process.hrtime.bigint()) / 1e6

const pause = (milliseconds: number) => new Promise<void>((resolve) => void setTimeout(resolve, milliseconds))

/** The highest value of a gauge, which is sampled ten times a second. */
const peakOf = async (gauge: () => number, until: number): Promise<number> => {
  let peak = gauge()
  while (now() < until) {
    await pause(Math.min(100, until - now()))
    peak = Math.max(peak, gauge())
  }
  return peak
}

let usedKeys = 0

export const compete = async (competition: Competition): Promise<Competed> => {
  const { counter, effort, members, location, openConnections, sends, work } = competition
  // New keys each time: a process of the previous run may have been killed while it held the lock.
  const keys = Array.from({ length: competition.keys ?? 1 }, () => `bench-crowd-${usedKeys++}`)
  const children: Array<Child> = []
  try {
    let first = 0
    for (const { contestant, rest, waiters } of members) {
      children.push(start({
        kind: "member",
        contestant,
        location,
        keys,
        first,
        waiters,
        rest,
        work,
        milliseconds: effort.crowd,
        warmUp: effort.contendedWarmUp,
        runIn: effort.runIn
      }))
      first += waiters
    }
    await warmedUp(...children)
    const begin = now() + 100
    const from = begin + effort.runIn
    const until = from + effort.crowd
    for (const child of children) child.send({ kind: "go", at: begin })
    await pause(from - now())
    await counter?.reset()
    const [connections] = await Promise.all([openConnections && peakOf(openConnections, until), pause(until - now())])
    const count = await counter?.read(sends ?? [])
    const answers = await Promise.all(children.map((child) => child.next<MemberAnswer>("answer", 60_000)))
    return { answers, from, until, count, connections }
  } finally {
    await Promise.all(children.map((child) => child.end()))
  }
}
