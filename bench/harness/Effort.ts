/** How long and how often everything is measured. */

export interface Effort {
  readonly name: "full" | "quick" | "tiny"
  /** Slices of each contestant, and their minimum length in milliseconds. */
  readonly slices: number
  readonly slice: number
  /** The fewest locks for each caller in a slice, on average. With fewer, the slice's start and end dominate its rate. */
  readonly locksPerCaller: number
  /** The locks that each contestant acquires before it is measured without contention. */
  readonly warmUp: number
  /** The locks that each process acquires before it is measured under contention. */
  readonly contendedWarmUp: number
  /** How long processes compete before their locks are counted, so that the queue has formed. In milliseconds. */
  readonly runIn: number
  /** Rounds of a crowd in one process, and how long they may take in all, in milliseconds. */
  readonly rounds: number
  readonly roundsWithin: number
  readonly waiters: number
  /** How long processes compete, in milliseconds. */
  readonly crowd: number
  /** As processes × waiters. */
  readonly crowds: ReadonlyArray<readonly [processes: number, waiters: number]>
  /** How long a process competes with a queue that never empties, in milliseconds. */
  readonly fairness: number
  /** The fewest waits in a row of the visitor's table. */
  readonly visitorWaits: number
  /** How long each state of the five masters is measured, in milliseconds. */
  readonly phase: number
  readonly leases: ReadonlyArray<number>
  /** The ttl of those leases, in milliseconds. */
  readonly ttl: number
  /** How long renewals are watched, in milliseconds. */
  readonly renewals: number
  /** How often a module is imported in a fresh process. */
  readonly imports: number
}

export const efforts: Readonly<Record<Effort["name"], Effort>> = {
  full: {
    name: "full",
    slices: 9,
    slice: 200,
    locksPerCaller: 4,
    warmUp: 30_000,
    contendedWarmUp: 1000,
    runIn: 1600,
    rounds: 7,
    roundsWithin: 3000,
    waiters: 50,
    crowd: 4000,
    crowds: [[8, 10], [50, 20]],
    fairness: 5000,
    visitorWaits: 200,
    phase: 1500,
    leases: [1000, 10_000, 100_000],
    ttl: 22_500,
    renewals: 8000,
    imports: 5
  },
  quick: {
    name: "quick",
    slices: 4,
    slice: 50,
    locksPerCaller: 2,
    warmUp: 3000,
    contendedWarmUp: 100,
    runIn: 400,
    rounds: 2,
    roundsWithin: 1000,
    waiters: 50,
    crowd: 1500,
    crowds: [[8, 10]],
    fairness: 3000,
    visitorWaits: 50,
    phase: 1000,
    leases: [1000, 10_000],
    ttl: 9000,
    renewals: 6000,
    imports: 3
  },
  tiny: {
    name: "tiny",
    slices: 2,
    slice: 10,
    locksPerCaller: 1,
    warmUp: 60,
    contendedWarmUp: 4,
    runIn: 20,
    rounds: 1,
    roundsWithin: 200,
    waiters: 4,
    crowd: 150,
    crowds: [[2, 2]],
    fairness: 150,
    visitorWaits: 1,
    phase: 100,
    leases: [20],
    ttl: 450,
    renewals: 300,
    imports: 1
  }
}

/** A part of a table's description. */
export const describeSlices = ({ locksPerCaller, slice, slices }: Effort): string =>
  `${slices} slices, each of at least ${slice} ms and ${locksPerCaller} locks per caller`

/** For the tables in which the whole warm-up would take minutes. It is shorter for all their contestants. */
export const withShortWarmUp = (effort: Effort): Effort => ({ ...effort, warmUp: Math.ceil(effort.warmUp / 6) })
