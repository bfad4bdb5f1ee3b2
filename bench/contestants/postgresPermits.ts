import type { Contestant } from "../harness/Contestant.ts"
import { oursWithPermits } from "./effectLoop.ts"
import { layer } from "./postgres.ts"

export const contestants: ReadonlyArray<Contestant> = [
  { name: "effect-lock", role: "effect-lock", open: oursWithPermits(layer("poll")) },
  { name: "effect-lock, listening", role: "effect-lock", open: oursWithPermits(layer("listen")) }
]
