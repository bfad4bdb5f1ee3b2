/**
 * Refuses the S3-compatible servers that are known to grant a lock twice.
 *
 * Before 4.18 (its change 8802), SeaweedFS checks a write's condition when the request arrives, but stores the object
 * later. So two concurrent writes can both pass the check.
 */
import * as Effect from "effect/Effect"
import type { BackendReason } from "../../../../LockError.ts"
import { misconfigured } from "../../../support/options/layerOptions.ts"

/** Fails if a response's `Server` header names an unsafe version, such as "SeaweedFS 30GB 4.09". */
export const checkServer = (server = ""): Effect.Effect<void, BackendReason> => {
  const version = /^SeaweedFS (?:\d+GB )?([0-3]\.\d\d|4\.(?:0\d|1[0-7]))(?![\d.])/.exec(server)?.[1]
  return version === undefined
    ? Effect.void
    : misconfigured(`SeaweedFS ${version} can grant a lock twice: use SeaweedFS 4.18 or newer`)
}
