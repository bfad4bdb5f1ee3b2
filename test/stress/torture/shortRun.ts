/** The size and the seed of the torture in the tests. */
import type { Options } from "./torture.ts"

export const shortRun: Pick<Options, "millis" | "workers" | "keys" | "every"> = {
  millis: 15_000,
  workers: 3,
  keys: 3,
  every: [200, 1200]
}

/** The default changes daily, so a failure can be repeated on the same day. */
export const seed = process.env["EFFECT_LOCK_TORTURE_SEED"] ?? new Date().toISOString().slice(0, 10)
