import type { Contestant } from "../harness/Contestant.ts"
import { peer, redlock5 } from "./redis.ts"

export const contestants: ReadonlyArray<Contestant> = [
  peer("redlock 5 beta", "redlock5", ["alone"], redlock5(200, 100))
]
