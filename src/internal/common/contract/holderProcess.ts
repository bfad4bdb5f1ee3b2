/**
 * Lets `effect-lock run` name its watchdog as a lock's holder. The file backend frees a lock when the recorded process
 * dies, which must not happen while the user's command runs.
 */
import { sharedReference } from "../copies/copies.ts"

/** The pid to record as a lock's holder instead of this process's pid. */
export const HolderProcess = sharedReference("effect-lock/HolderProcess", () => undefined)
