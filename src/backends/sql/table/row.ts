/**
 * The format of a lock's row, and the holder that a row describes.
 */
import * as DateTime from "effect/DateTime"
import * as Duration from "effect/Duration"
import * as Effect from "effect/Effect"
import * as Option from "effect/Option"
import * as Schema from "effect/Schema"
import { drainingIf, type Holder } from "../../../Holder.ts"
import { decode, encode } from "../../../internal/common/names/encodedName.ts"
import type { Acquired, Held } from "../../../LockBackend.ts"
import { Protocol } from "../../../LockError.ts"
import type { Row } from "../pool/client.ts"

/** For how many milliseconds after a release only the first queued waiter may take the lock. PostgreSQL only. */
export const turnDuration = 2000

/**
 * How many fencing tokens one grant covers, so that a process can pass the lock between its own callers and give each a
 * new token. The row stores the first of these tokens.
 */
export const tokensPerGrant = 64

/**
 * The minimum lifetime of a tombstone, which keeps a released owner id from taking the lock. New tombstones go into the
 * column `dead`. At most once in this period, `dead` replaces `dead_before`, whose old tombstones are dropped.
 */
export const tombstoneRotationMillis = 120_000

/** The maximum length of a tombstone list: over a thousand owner ids. Beyond it, the oldest are dropped. */
export const maxTombstoneBytes = 60_000

/** SQL for SQLite's current time in milliseconds. It avoids `unixepoch('subsec')`, which older SQLite versions lack. */
export const sqliteNow = "CAST(round((julianday('now') - 2440587.5) * 86400000) AS INTEGER)"

/** The present or last holder in a row. Times are milliseconds on the database's clock. */
export interface LockRow {
  /** `undefined` if the lock was released. */
  readonly owner: string | undefined
  readonly token: bigint
  readonly isDraining: boolean
  /** Milliseconds until the lease expires; 0 or less if it has expired. */
  readonly remaining: number
  readonly since: number
  readonly metadata: string
}

/** Encodes an owner id for the row. The result contains no `|`, which separates ids in the row's lists. */
export const ownerOf = (ownerId: string): string => encode(ownerId)

/** An owner id as it appears in the row's tombstone lists. */
export const tombstoneOf = (ownerId: string): string => `|${encode(ownerId)}|`

/** A duration in whole milliseconds, rounded up and at least 1. */
export const millisOf = (ttl: Duration.Duration): number => Math.max(1, Math.ceil(Duration.toMillis(ttl)))

/** Parses the columns `owner`, `token`, `draining`, `metadata`, `remaining` and `since`, from any of the drivers. */
export const parseRow = (row: Row): Effect.Effect<LockRow, Protocol> => {
  const token = textOf(row["token"])
  const remaining = Number(row["remaining"])
  const since = Number(row["since"])
  return /^\d{1,19}$/.test(token) && Number.isFinite(remaining) && Number.isFinite(since)
    ? Effect.succeed({
      owner: row["owner"] === null ? undefined : textOf(row["owner"]),
      token: BigInt(token),
      isDraining: Number(row["draining"]) === 1,
      remaining,
      since,
      metadata: textOf(row["metadata"])
    })
    : Effect.fail(malformedRow)
}

/** A column as text. MySQL returns bytes. */
export const textOf = (value: unknown): string =>
  value instanceof Uint8Array ? utf8.decode(value) : typeof value === "string" ? value : String(value ?? "")

const utf8 = new TextDecoder("utf-8", { ignoreBOM: true })

/** The failure for a result that the lock protocol never produces. */
export const malformedRow = new Protocol({ detail: "the lock's row contains data that effect-lock did not write" })

/** Whether somebody has the lock. */
export const isLive = (lockRow: LockRow | undefined): lockRow is LockRow & { readonly owner: string } =>
  lockRow !== undefined && lockRow.owner !== undefined && lockRow.remaining > 0

const decodeMetadata = Schema.decodeUnknownOption(Schema.fromJsonString(Schema.Record(Schema.String, Schema.String)))

/** The holder that a row stands for. */
export const holderOf = ({ isDraining, metadata, owner = "", remaining, since, token }: LockRow): Holder =>
  drainingIf(isDraining, {
    ownerId: decode(owner) ?? owner,
    since: DateTime.make(Math.floor(since)),
    remaining: Option.some(Duration.millis(Math.max(remaining, 0))),
    fencingToken: Option.some(token),
    // Invalid metadata counts as empty, because other programs may write to the table.
    metadata: Option.getOrElse(decodeMetadata(metadata), () => ({}))
  })

/** A refusal that names the row's holder, if there is one. */
export const heldBy = (lockRow: LockRow | undefined): Held =>
  isLive(lockRow) ? held([holderOf(lockRow)], lockRow.remaining) : held([])

/**
 * Makes a refusal that suggests a retry after `remaining` milliseconds. `holders` may be empty, as when another caller
 * is just taking the lock, or the lock is free but reserved for a waiter.
 */
export const held = (holders: ReadonlyArray<Holder>, remaining?: number): Held => ({
  _tag: "Held",
  holders,
  retryAfter: remaining === undefined ? Option.none() : Option.some(Duration.millis(Math.max(remaining, 0)))
})

/**
 * Makes the refusal for a row that another transaction has locked. If the holder's lease has expired, adds a note that
 * a transaction under that lease is still open.
 */
export const heldWhileRowLocked = (lockRow: LockRow | undefined): Held => {
  if (lockRow?.owner === undefined || isLive(lockRow)) return heldBy(lockRow)
  const { metadata, ...holder } = holderOf(lockRow)
  const note = "its lease has expired, but a transaction that it guards is still open"
  return held([{ ...holder, metadata: { note, ...metadata } }])
}

/** Makes the reply for a granted lock. The fencing token also serves as the handle for renewals and the release. */
export const acquired = (token: bigint, ttl: Duration.Duration): Acquired => ({
  _tag: "Acquired",
  fencingToken: Option.some(token),
  handle: String(token),
  grantedTtl: ttl
})

/** The token in a handle. A handle that is not a number yields -1, which matches no grant. */
export const tokenOf = (handle: string): string => /^\d{1,19}$/.test(handle) ? handle : "-1"
