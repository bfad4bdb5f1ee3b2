import * as Redlock from "effect-lock/layers/Redlock"
import { variants } from "./effectLoop.ts"

// The benchmark's masters have only just started, and it restarts them.
export const contestants = variants(
  ({ urls = [] }, defaults) => Redlock.layer({ nodes: urls, restartGuard: false, defaults })
)
