/**
 * Loads ioredis, which the Redis and Redlock backends use.
 */
import * as Effect from "effect/Effect"
import type * as Ioredis from "ioredis"
import { type Driver, load, tooOld } from "./load.ts"

export const ioredis: Driver<typeof Ioredis> = Effect.filterOrFail(
  load<typeof Ioredis>("ioredis", ["Redis", "Cluster"], async () => {
    try {
      return await import("ioredis")
    } catch (error) {
      return Promise.reject(error)
    }
  }),
  ({ Redis }) => !isOldIoredis(Redis.prototype),
  () => tooOld("ioredis")
)

/**
 * Whether a client lacks the command `msetex`, which ioredis 5.11 added. A client does not show its version. This misses
 * ioredis 5.7 and older if they were installed with a newer `@ioredis/commands`, which later versions pin.
 */
export const isOldIoredis = (client: object): boolean => !("msetex" in client)
