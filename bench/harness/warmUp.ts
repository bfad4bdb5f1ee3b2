/**
 * The warm-up before a measurement. It counts locks, because the JIT compiler counts calls: a time limit would leave
 * the slower contestant less optimized.
 */
import type { Session } from "./Contestant.ts"

/** The session that will be measured, and the key of each of its concurrent callers. */
export interface Callers {
  readonly session: Session
  readonly keys: ReadonlyArray<string>
}

/**
 * Acquires exactly this many locks on each session. The sessions advance in batches, because a pool would close its
 * idle connections while the slowest contestant finishes.
 */
export const warmUp = async (all: ReadonlyArray<Callers>, locks: number): Promise<void> => {
  const batch = Math.ceil(locks / batches)
  for (let remaining = locks; remaining > 0; remaining -= batch) {
    await Promise.all(all.map((callers) => acquire(callers, Math.min(batch, remaining))))
  }
}

/** A sentence for the description of a table. */
export const describeWarmUp = (locks: number): string =>
  locks === 0 ? "No warm-up." : `Warm-up: ${locks.toLocaleString("en-US")} locks.`

const batches = 20

const acquire = async ({ keys, session }: Callers, locks: number): Promise<void> => {
  let started = 0
  await Promise.all(keys.map((key) => session.loop(key, { more: () => started++ < locks, held: () => {} })))
}
