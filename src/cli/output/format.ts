/**
 * Formats locks, their holders and their waiters for people: summaries, details and tables.
 */
import * as DateTime from "effect/DateTime"
import * as Option from "effect/Option"
import { escaped, format, type Holder, rounded } from "../../Holder.ts"
import { inWords, maxInspected, shared, summaryOf } from "../../internal/common/contract/parts.ts"
import { pauseEndOf } from "../../internal/job/storage/format.ts"
import * as Status from "../../Status.ts"

/** Stored names and metadata are untrusted, and a control character in them could overwrite a line of the terminal. */
export const printable = (text: string): string => escaped(text.replace(/\p{Cc}/gu, "�").slice(0, 200))

const orDash = <A>(value: Option.Option<A>, show: (value: A) => string): string =>
  Option.match(value, { onNone: () => "-", onSome: show })

/** Describes the held permits or read locks, as in "3 readers". Returns `undefined` for a free or exclusive lock. */
export const partsSummary = (holders: ReadonlyArray<Holder>): string | undefined => {
  const [first] = holders
  if (first?.ownerId === shared) return format(first)
  if (first?.part === undefined) return undefined
  const together = format({ ...first, ownerId: shared, metadata: summaryOf(holders.flatMap(({ part }) => part ?? [])) })
  return holders.length < maxInspected ? together : `at least ${together}`
}

/** The details of one holder, one per line. */
export const lines = (
  { draining, fencingToken, metadata, ownerId, part, remaining, rests, since }: Holder
): ReadonlyArray<string> => {
  const facts: ReadonlyArray<readonly [string, string]> = [
    ["owner", printable(ownerId)],
    ["since", orDash(since, DateTime.formatIso)],
    [rests === true ? "ends in" : "ttl left", orDash(remaining, rounded)],
    ...draining === true ? [["draining", "it was broken, and can't be renewed"] as const] : [],
    part === undefined ? ["fencing token", orDash(fencingToken, String)] : ["part", inWords(part)],
    ...Object.entries(metadata).map(([name, value]) => [printable(name), printable(value)] as const)
  ]
  const width = Math.max(...facts.map(([name]) => name.length))
  return facts.map(([name, value]) => `  ${name.padEnd(width)}  ${value}`)
}

const metadataInWords = (metadata: Holder["metadata"]): string =>
  Object.entries(metadata).map(([name, value]) => `${printable(name)}=${printable(value)}`).join(" ")

const isInformative = (line: string): boolean => !["held", "free"].includes(line)

/** Formats a time that is given in milliseconds since 1970. */
export const iso = (time: number): string => DateTime.formatIso(DateTime.makeUnsafe(time))

/** When the pause of the job with this status ends, in ISO format; `undefined` unless the lock's holder is a pause. */
export const pausedUntilOf = ({ holders }: Status.Status): string | undefined => {
  const until = pauseEndOf(holders[0])
  return until === undefined ? undefined : iso(until)
}

const statusInWords = (status: Status.Status): string => {
  const until = pausedUntilOf(status)
  return until === undefined ? Status.knownInWords(status) : `paused until ${until}`
}

const maxWaitersShown = 10

/**
 * Formats a lock's status as one line, followed by a line for each waiter, up to `maxWaitersShown`. Returns no lines if
 * the status is merely "held" or "free".
 */
export const statusLines = (status: Status.Status): ReadonlyArray<string> => {
  const waiters = [...Option.getOrElse(status.waiters, () => []), ...Option.toArray(status.reservation)]
  return !isInformative(Status.format(status)) ? [] : [
    `status: ${Status.format(status)}`,
    ...waiters.slice(0, maxWaitersShown).map(({ metadata, ownerId, part, since }) =>
      [
        `  waiter ${printable(ownerId)}`,
        ...Option.toArray(part).map((wanted) => `for ${Status.wantedInWords(wanted)}`),
        ...Option.toArray(since).map((at) => `since ${DateTime.formatIso(at)}`),
        ...Option.toArray(metadata).map(metadataInWords)
      ].join("  ").trimEnd()
    ),
    ...waiters.length > maxWaitersShown ? ["  and more: --json lists the first 100"] : []
  ]
}

/** Formats locks as a table with one row per holder. A lock's status appears only in its first holder's row. */
export const table = (
  keys: ReadonlyArray<{ readonly key: string; readonly status: Status.Status }>
): ReadonlyArray<string> => {
  const hasParts = keys.some(({ status }) => status.holders[0]?.part !== undefined)
  const hasStatus = keys.some(({ status }) => isInformative(statusInWords(status)))
  const rows = keys.flatMap(({ key, status }) =>
    status.holders.map(({ metadata, ownerId, part, remaining, since }, index) => [
      printable(key),
      printable(ownerId),
      ...hasParts ? [part === undefined ? "all" : inWords(part)] : [],
      orDash(since, DateTime.formatIso),
      orDash(remaining, rounded),
      ...hasStatus ? [index === 0 ? statusInWords(status) : ""] : [],
      metadataInWords(metadata)
    ])
  )
  const titles = ["KEY", "OWNER", ...hasParts ? ["PART"] : [], "SINCE", "TTL LEFT", ...hasStatus ? ["STATUS"] : []]
  return columns([[...titles, "METADATA"], ...rows])
}

/** Aligns the cells of each row below those of the first. */
export const columns = (all: ReadonlyArray<ReadonlyArray<string>>): ReadonlyArray<string> => {
  const widths = all[0]!.map((_, column) => all.reduce((width, row) => Math.max(width, row[column]?.length ?? 0), 0))
  return all.map((row) => row.map((cell, column) => cell.padEnd(widths[column] ?? 0)).join("  ").trimEnd())
}
