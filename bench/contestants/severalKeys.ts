import { Lock } from "effect-lock"
import { type Contestant, keysOfCall } from "../harness/Contestant.ts"
import { ours } from "./effectLoop.ts"
import { layer } from "./redis.ts"

export const contestants: ReadonlyArray<Contestant> = [{
  name: "effect-lock",
  role: "effect-lock",
  open: (location) => ours(layer, (key, body) => Lock.guardAll(body, keysOfCall(location, key)))(location)
}]
