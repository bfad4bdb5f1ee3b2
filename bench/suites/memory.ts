import { Effect } from "effect"
import { roundsTable } from "./rounds.ts"
import { entries, measured, sliced, type Suite } from "./Suite.ts"

export const memory: Suite = {
  name: "memory",
  programs: [],
  run: (effort, log) =>
    Effect.promise(async () => {
      const all = await entries("contestants/memory.ts", "peers/memory.ts")
      const location = {}
      return measured([
        sliced({
          id: "memory-sequential",
          title: "Memory: one caller after another",
          about: "Acquire and release one lock in a loop.",
          all,
          effort,
          keys: 1,
          log,
          location
        }),
        sliced({
          id: "memory-keys",
          title: "Memory: 100 concurrent keys",
          about: "100 callers, each with its own lock.",
          all,
          effort,
          keys: 100,
          log,
          location
        }),
        roundsTable({
          id: "memory-waiters",
          title: `Memory: ${effort.waiters} waiters in one process`,
          all,
          // A round takes only milliseconds, so many are needed to keep garbage collection out of the median.
          effort: { ...effort, contendedWarmUp: effort.warmUp, rounds: 30 * effort.rounds },
          log,
          location,
          work: 0
        })
      ])
    })
}
