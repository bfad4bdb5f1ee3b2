/**
 * All that we use of ioredis beyond its documentation: the fields `stream`, `condition` and `commandQueue`, for which it
 * has no public way.
 *
 * Our own client works without them. A user's client is refused without the first two: the layer could not tell in
 * which database, or on which server, a command takes its lock.
 */
import type { Redis } from "ioredis"
import type { Writable } from "node:stream"

/** What we use of a socket. */
export type Socket = Pick<Writable, "cork" | "uncork" | "writable">

/** The current socket. Only it shows that ioredis 6.2 has followed a server that moves: there is no event. */
export const socketOf = (driver: Redis): Socket | undefined => {
  const { stream } = driver as Fields
  return typeof stream?.cork === "function" ? stream : undefined
}

/**
 * The database of the last SELECT that was written. The event `select` would miss one from before the layer was built,
 * and one that the server refused.
 */
export const selectedBy = (driver: Redis): number | string | undefined => (driver as Fields).condition?.select

/** Whether a connected client tells its socket and its database. */
export const tellsWhereItIs = (driver: Redis): boolean =>
  socketOf(driver) !== undefined && "select" in Object((driver as Fields).condition)

/** From version 6.1 on, ioredis would select the last connection's database on the next one, before our handshake. */
export const forgetDatabase = (driver: Redis): void => {
  if (selectedBy(driver) !== undefined) driver.condition = null
}

/** The name of the oldest command without an answer. For messages only. */
export const oldestCommand = (driver: Redis): string | undefined =>
  (driver as Fields).commandQueue?.peekFront?.()?.command?.name

interface Fields {
  readonly stream?: Socket | undefined
  readonly condition?: { readonly select?: number | string } | null
  readonly commandQueue?: { readonly peekFront?: () => { readonly command?: { readonly name?: string } } | undefined }
}
