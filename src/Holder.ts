/**
 * The holder of a lock, as a backend reports it. It is for people and logs, never for decisions: the lock may have
 * changed hands by the time the answer is read.
 */
import * as DateTime from "effect/DateTime"
import * as Duration from "effect/Duration"
import { NodeInspectSymbol } from "effect/Inspectable"
import * as Option from "effect/Option"
import * as Schema from "effect/Schema"
import { inWords, isReading, Part, shared, sumsOf } from "./internal/common/contract/parts.ts"

/**
 * One holder of a lock.
 *
 * **Details**
 *
 * - `ownerId`: the random identity of the acquisition, which `Lock.break` needs. It is not a secret.
 * - `since`: when it was acquired, if the backend records that. For display: it is on the backend's or the holder's
 *   clock.
 * - `remaining`: the time until the lease expires unless it is renewed, on the backend's clock, if the backend knows
 *   it.
 * - `fencingToken`: the holder's fencing token, if the backend has one.
 * - `metadata`: what the holder passed as `metadata`. It may come from an untrusted process.
 * - `rests`: true during a cooldown (`restFor`, or a job's `atLeastFor`). The lock has no holder then, and stays unavailable
 *   for `remaining`. `Lock.break` with this `ownerId` ends the cooldown.
 * - `draining`: true after a `Lock.break` without `now`. The lease can't be renewed, and ends within `remaining`.
 * - `part`: the permits that it holds, if it holds only a part of the lock. A reader has 1 of 1,000,000.
 *
 * When an attempt is refused, the backend may report all holders of permits or read locks as a single holder, with the
 * `ownerId` `%shared`. `Lock.inspect` lists each of them.
 *
 * With the Redis backend's option `alsoLock`, another library's lock has the `ownerId` `another-library`, and its Redis
 * key in `metadata.redisKey`.
 *
 * The holders in `Lock.inspect`, `Lock.list` and `LockContended` work with `JSON.stringify`. Times are strings,
 * `remaining` is `remainingMillis`, unknown values are null, and the token is a string because it may exceed a safe
 * integer.
 *
 * @category models
 */
export const Holder = Schema.Struct({
  /** The random identity of the acquisition, which `Lock.break` needs. */
  ownerId: Schema.String,
  /** When the lock was acquired, if the backend records that. */
  since: Schema.Option(Schema.DateTimeUtc),
  /** The time until the lease expires unless it is renewed, if the backend knows it. */
  remaining: Schema.Option(Schema.Duration),
  /** The holder's fencing token, if the backend has one. */
  fencingToken: Schema.Option(Schema.BigInt),
  /** What the holder passed as `metadata`. It may come from an untrusted process. */
  metadata: Schema.Record(Schema.String, Schema.String),
  /** True during a cooldown: the lock has no holder, and stays unavailable for `remaining`. */
  rests: Schema.optional(Schema.Boolean),
  /** True after a `Lock.break` without `now`: the lease can't be renewed, and ends within `remaining`. */
  draining: Schema.optional(Schema.Boolean),
  /** The holder's permits, if it holds permits or a read lock. Absent for an exclusive lock. */
  part: Schema.optional(Part) as Schema.optional<typeof Part>
})

/**
 * One holder of a lock; see the schema of the same name for its fields.
 *
 * @category models
 */
export type Holder = typeof Holder.Type

/**
 * One line about a holder, for error messages and listings: who, since when, and for how much longer.
 *
 * The holder's own text is untrusted, so it is truncated and its control characters are escaped.
 *
 * @category formatting
 */
export const format = (holder: Holder): string => {
  if (holder.ownerId === shared) {
    const { full } = holder.metadata
    const all = sumsOf(holder.metadata).map(holdersOf).join(" and ") || "several callers"
    return full === undefined ? all : `${all} (${sanitize(full)})`
  }
  const parts = [`owner ${sanitize(holder.ownerId)}`]
  if (holder.part !== undefined) parts.push(inWords(holder.part))
  if (holder.draining === true) parts.push("draining")
  if (Option.isSome(holder.since)) parts.push(`since ${DateTime.formatIso(holder.since.value)}`)
  if (Option.isSome(holder.remaining)) {
    // Say "ttl left" rather than "expires in", because the holder may still renew the lease.
    parts.push(`${holder.rests === true ? "ends in" : "ttl left"}: ${rounded(holder.remaining.value)}`)
  }
  const names = Object.keys(holder.metadata).filter((name) => name !== traceparent)
  for (const name of names.slice(0, maxFields)) parts.push(`${sanitize(name)}=${sanitize(holder.metadata[name] ?? "")}`)
  if (names.length > maxFields) parts.push(`and ${names.length - maxFields} more`)
  return parts.join(", ")
}

/**
 * The characters that can move a terminal's cursor, begin a line, or reorder the text around them.
 *
 * @internal
 */
export const controls = /[\p{Cc}\p{Bidi_Control}\u2028\u2029]/gu

/**
 * Replaces control characters with `\uXXXX` escapes. If the text is JSON, it still parses to the same value.
 *
 * @internal
 */
export const escaped = (text: string): string =>
  text.replace(controls, (control) => `\\u${control.charCodeAt(0).toString(16).padStart(4, "0")}`)

/**
 * During the cooldown after a release, a lock's owner id is this prefix followed by its last holder's owner id.
 *
 * @internal
 */
export const cooldownPrefix = "closed:"

/**
 * Returns `holder`, with `draining` set if `isDraining` says that its lease can't be renewed. Backends also store a
 * cooldown as an unrenewable lease, but a cooldown is never reported as draining.
 *
 * @internal
 */
export const drainingIf = (isDraining: boolean, holder: Holder): Holder =>
  isDraining && !holder.ownerId.startsWith(cooldownPrefix) ? { ...holder, draining: true } : holder

/**
 * A holder as JSON. Unknown values are null, and the token is a string because it may exceed a safe integer.
 *
 * @internal
 */
export const toJson = (holder: Holder): Readonly<Record<string, unknown>> => ({
  ownerId: holder.ownerId,
  since: Option.getOrNull(Option.map(holder.since, DateTime.formatIso)),
  remainingMillis: Option.getOrNull(
    Option.map(holder.remaining, (remaining) => Math.round(Duration.toMillis(remaining)))
  ),
  fencingToken: Option.getOrNull(Option.map(holder.fencingToken, String)),
  metadata: holder.metadata,
  rests: holder.rests === true,
  ...(holder.draining === true ? { draining: true } : {}),
  ...(holder.part === undefined ? {} : { part: holder.part })
})

/**
 * Prepares holders to be returned to the user. They then work with `JSON.stringify`, and `console.log` prints plain
 * values instead of `Option`s. An entry that stands for a cooldown gets `rests: true`.
 *
 * @internal
 */
export const withReadableOutput = (holders: ReadonlyArray<Holder>): ReadonlyArray<Holder> =>
  holders.map((given) => {
    const holder = given.rests === true || given.ownerId.startsWith(cooldownPrefix)
      ? { ...given, rests: true }
      : { ...given }
    const { fencingToken, metadata, ownerId, remaining, since } = holder
    const inspect = () => ({
      ownerId,
      ...(Option.isSome(since) ? { since: DateTime.formatIso(since.value) } : {}),
      ...(Option.isSome(remaining) ? { remaining: rounded(remaining.value) } : {}),
      ...(Option.isSome(fencingToken) ? { fencingToken: fencingToken.value } : {}),
      metadata,
      ...(holder.rests === true ? { rests: true } : {}),
      ...(holder.draining === true ? { draining: true } : {}),
      ...(holder.part === undefined ? {} : { part: inWords(holder.part) })
    })
    return Object.defineProperties(holder, {
      [NodeInspectSymbol]: { value: inspect },
      toJSON: { value: () => toJson(holder) }
    })
  })

/**
 * Formats a duration for display. Rounds to milliseconds below a second, to tenths of a second below a minute, and
 * otherwise to seconds.
 *
 * @internal
 */
export const rounded = (duration: Duration.Duration): string => {
  const millis = Duration.toMillis(duration)
  const step = millis < 1000 ? 1 : millis < 60_000 ? 100 : 1000
  return Duration.format(Duration.millis(Math.round(millis / step) * step))
}

/**
 * The field of `metadata` that links to the holder's trace, named as in W3C Trace Context. It is not shown to people.
 *
 * @internal
 */
export const traceparent = "traceparent"

const holdersOf = (sum: Part): string => isReading(sum) ? inWords(sum) : `callers with ${inWords(sum)}`

const maxFields = 8
const maxFieldLength = 120

const sanitize = (text: string): string => {
  const clipped = text.length > maxFieldLength ? `${text.slice(0, maxFieldLength)}…` : text
  return escaped(clipped)
}
