/**
 * One process of `processPool.ts`.
 */
import type { Done, Piece } from "./processPool.ts"
import { historyOf } from "./simulations.ts"

// Thousands of errors are created, and their stacks are not read.
Error.stackTraceLimit = 0

const simulate = async ({ from, name, processes, rounds, to }: Piece): Promise<Done> => {
  const total = { histories: 0, acquired: 0, trustedWrites: 0, lost: 0 }
  for (let seed = from; seed < to; seed++) {
    const { counts, violations } = await historyOf(name, seed, { processes, rounds })
    total.histories++
    for (const each of ["acquired", "trustedWrites", "lost"] as const) total[each] += counts[each]
    if (violations.length > 0) return { ...total, failed: seed }
  }
  return { ...total, failed: undefined }
}

process.on("message", async (piece: Piece) => process.send!(await simulate(piece)))
// The parent has exited.
process.on("disconnect", () => process.exit())
