/**
 * What the modelled master has of one lock, read off its keys.
 */
import { reservationOf } from "../../../../../src/backends/redis/keys.ts"
import { type Part, summaryOf, whole } from "../../../../../src/internal/common/contract/parts.ts"
import type { RedisServer } from "../../../../support/redisModel/server.ts"
import { names } from "../../../../support/redisModel/testbed.ts"

/** The holder of all of a lock, or of a part. */
export interface Held extends Part {
  readonly ownerId: string
  readonly fence: number
  /** `h`, `w` or `d`. */
  readonly state: string
  readonly isPart: boolean
  /** Milliseconds of the server's clock, and of true time. */
  readonly expiresAt: number
  readonly until: number
}

/** A member of the queue. */
export interface Waiting extends Part {
  readonly ownerId: string
  readonly inbox: string
}

/** One lock at one moment. */
export interface State {
  /** Milliseconds of the server's clock. */
  readonly millis: number
  readonly holders: ReadonlyArray<Held>
  readonly queue: ReadonlyArray<Waiting>
  /** Where its keys contradict each other, in words. */
  readonly flaw: string | undefined
}

/** The lock as it is at the server's last command. */
export const stateOf = (server: RedisServer, key: string): State => {
  const { data } = server
  const { millis } = data
  const keys = names.keysOf(key)
  const queue = data.sorted(keys.queue).map(([member]) => {
    const [inbox = "", , ownerId = "", metadata = ""] = member.split("|")
    return { ownerId, inbox, ...partOf(metadata) }
  })
  const record = data.entries.get(keys.record)
  if (record === undefined || record.expiresAt < millis) return { millis, holders: [], queue, flaw: undefined }
  const [, , , since, state, metadata = ""] = String(record.value).split("|")
  if (state !== "s") {
    const flaw = state === "h" && partOf(metadata) !== whole ? `all of it is held for ${metadata}` : undefined
    return { millis, holders: [heldOf(server, record, false)], queue, flaw }
  }
  const set = `${keys.record}:s:${since}`
  const holders: Array<Held> = []
  for (const [name, entry] of data.entries) {
    if (entry.expiresAt >= millis && name.startsWith(`${set}:`)) holders.push(heldOf(server, entry, true))
  }
  const flawOf = () => {
    const ends = data.set(set)
    const counted = JSON.stringify(summaryOf([...ends.keys()].map((member) => {
      const [permits, limit] = member.split("|")
      return { permits: Number(permits), limit: Number(limit) }
    })))
    if (counted !== metadata) return `the record says ${metadata}, and the set has ${counted}`
    for (const held of holders) {
      const end = ends.get(`${held.permits}|${held.limit}|${held.ownerId}`)
      if (end !== held.expiresAt) return `the set has the end ${end} for ${words([held])}, not ${held.expiresAt}`
    }
    const outlives = record.expiresAt - Math.max(...ends.values())
    if (outlives < 0 || outlives > 1) return `the record ends ${outlives} ms after the longest part`
    const setEnds = data.entries.get(set)!.expiresAt
    return setEnds < record.expiresAt || setEnds === Infinity ? `the set ends at ${setEnds}` : undefined
  }
  return { millis, holders, queue, flaw: flawOf() }
}

/** The owner id of the waiter that has reserved the lock, as of the server's last command. */
export const reservedBy = ({ data }: RedisServer, key: string): string | undefined => {
  const reservation = data.entries.get(reservationOf(names.keysOf(key).record))
  return reservation === undefined || reservation.expiresAt < data.millis
    ? undefined
    : String(reservation.value).split("|")[0]
}

/** The rule: whether `part` has room beside these holders. */
export const fits = (part: Part, holders: ReadonlyArray<Part>): boolean => {
  const sum = holders.reduce((sum, { permits }) => sum + permits, part.permits)
  return sum <= part.limit && holders.every(({ limit }) => sum <= limit)
}

/** What the metadata of a record, a request or a member of the queue says is wanted. */
export const partOf = (metadata: string): Part => {
  const [, permits, limit] = /^(\d+) of (\d+) /.exec(metadata) ?? []
  return permits === undefined ? whole : { permits: Number(permits), limit: Number(limit) }
}

/** Holders, for people. */
export const words = (holders: ReadonlyArray<Held>): string =>
  holders.map(({ fence, limit, ownerId, permits, state }) => `${ownerId} (${permits}/${limit} ${state} ${fence})`)
    .join(", ") || "nobody"

const heldOf = (
  { ahead, rate }: RedisServer,
  { expiresAt, value }: { readonly value: unknown; readonly expiresAt: number },
  isPart: boolean
): Held => {
  const [, ownerId = "", fence, , state = "", metadata = ""] = String(value).split("|")
  // What a script that knows no parts keeps for a caller is all of the lock, whatever that caller wants.
  const { limit, permits } = isPart ? partOf(metadata) : whole
  const until = (expiresAt + 1 - ahead) / rate
  return { ownerId, fence: Number(fence), state, isPart, permits, limit, expiresAt, until }
}
