/** How a job with `ifCrashed: "skip"` keeps a crashed run from being repeated on a backend that detects dead holders. */
import { sharedReference } from "../copies/copies.ts"

/** For how many milliseconds after its acquisition this caller's lock stays held if its process dies. */
export const CrashCooldown = sharedReference("effect-lock/CrashCooldown", () => 0)
