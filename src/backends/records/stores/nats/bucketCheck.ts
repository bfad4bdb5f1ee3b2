/**
 * Finds the settings with which a NATS bucket can lose locks.
 */
import type { KvStatus } from "@nats-io/kv"

/** Returns the requirement that an unsafe bucket misses, worded for an error message; `undefined` if it is safe. */
export const unmetRequirementOf = (config: KvStatus["streamInfo"]["config"]): string | undefined => {
  if (config.max_age > 0) return "without a TTL"
  if (config.storage !== "file" || config.persist_mode === "async") {
    return "with file storage, not persisted asynchronously"
  }
  if (config.mirror !== undefined || config.sources?.length) return "that is not a mirror and has no sources"
  return config.discard === "old" && Math.max(config.max_bytes, config.max_msgs) > 0 ? "with discard: new" : undefined
}
