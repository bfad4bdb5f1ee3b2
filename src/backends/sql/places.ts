/**
 * The format of PostgreSQL's column `queue`, and the SQL that reads and changes one place in it.
 *
 * A place is `|owner%-until-since-permits-limit|`. The times are only for a status. `since` is the millisecond of its
 * arrival. `until` is the second until which the waiter counts as alive, and its attempts move that forward.
 *
 * Earlier versions write `|owner|`, and read a whole place as the id of some other owner. No owner id encodes to a text
 * with `%-`.
 */
import { isPart, type Part, whole } from "../../internal/contract/parts.ts"

/** One place. Times are milliseconds of the database's clock. An earlier version stores only the owner. */
export interface Place {
  /** Encoded. */
  readonly owner: string
  readonly until?: number
  readonly since?: number
  readonly part?: Part
}

/** For how many seconds a waiter counts as alive after it has confirmed its place. */
export const aliveFor = 15

/** How many characters of the queue a status reads: more than 10,000 places. */
export const longestRead = 1_000_000

/** The owner of a place, or of a wake-up message. */
export const ownerIn = (place: string): string => place.split("%-", 1)[0]!

/** Whether an owner of this version has a place. */
export const hasPlace = (queue: string, owner: string): boolean => queue.includes(`|${owner}%-`)

/** What a caller waits for, as its place has it. */
export const wantedOf = ({ limit, permits }: Part = whole): string => `${permits}-${limit}`

/** The complete places in a text. One whose details are damaged has only its owner. */
export const placesOf = (queue: string): ReadonlyArray<Place> =>
  Array.from(queue.matchAll(/\|([^|]+)\|/g), ([, text = ""]): Place => {
    const [, until, since, permits, limit] = /%-(\d{1,12})-(\d{1,15})-(\d{1,7})-(\d{1,7})$/.exec(text) ?? []
    const [owner, part] = [ownerIn(text), { permits: Number(permits), limit: Number(limit) }]
    return isPart(part) ? { owner, until: Number(until) * 1000, since: Number(since), part } : { owner }
  })

/** The first owner in the queue of the row `l`, or the empty text. */
export const first = "split_part(split_part(l.queue, '|', 2), '%-', 1)"

/** Expressions about one owner's place in the queue of the row `l`. */
export interface Expressions {
  readonly exists: string
  /** The place is missing, or should be confirmed. */
  readonly isDue: string
  /** The queue without the place. */
  readonly without: string
  /** The queue with the place confirmed. */
  readonly confirmed: string
  /** The same, or with a new place at its end. `wanted` is an expression for `wantedOf`. */
  readonly taken: (wanted: string) => string
}

/** `owner` is an expression. */
export const of = (owner: string): Expressions => {
  const head = `'|' || ${owner} || '%-'`
  const rest = `split_part(split_part(l.queue, ${head}, 2), '|', 1)`
  const exists = `strpos(l.queue, ${head}) > 0`
  const until = secondIn(`${aliveFor} + octet_length(l.queue) / ${bytesPerSecond}`)
  const confirmed = `replace(l.queue, ${head} || left(${rest}, ${width}), ${head} || ${until})`
  return {
    exists,
    isDue: `left(${rest}, ${width}) <= ${secondIn(String(confirmWithin))}`,
    without: `replace(l.queue, ${head} || ${rest} || '|', '')`,
    confirmed,
    taken: (wanted) => `CASE WHEN ${exists} THEN ${confirmed}
    ELSE l.queue || ${head} || ${until} || '-' || floor(${seconds} * 1000)::bigint || '-' || ${wanted} || '|' END`
  }
}

// -----------------------------------------------------------------------------
// internal
// -----------------------------------------------------------------------------

// An attempt confirms a place that has at most this many seconds left.
const confirmWithin = 10

// A confirmation writes the whole queue. So each 700 bytes of it, about ten places, make a confirmation last a second
// longer, and all waiters together write at most ten times a second.
const bytesPerSecond = 700

const width = 11

const seconds = "extract(epoch FROM clock_timestamp())"

const secondIn = (later: string): string => `lpad((floor(${seconds})::bigint + ${later})::text, ${width}, '0')`
