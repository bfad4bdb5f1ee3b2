/**
 * Reads a lock's row with its permit holders and readers, and removes those that have expired.
 *
 * An expired holder's permits count as taken until its entry is removed, because its renewal may be waiting for the row
 * lock.
 *
 * The entries are ignored unless the row's owner is `%shared`, which marks a lock held by readers or permit holders.
 * That keeps leftover entries of former holders from becoming valid again.
 */
import * as Arr from "effect/Array"
import * as Effect from "effect/Effect"
import type { Holder } from "../../../Holder.ts"
import { type Part, shared, summaryOf } from "../../../internal/common/contract/parts.ts"
import type { Held } from "../../../LockBackend.ts"
import type { Failure } from "../errors.ts"
import { checkSession } from "../mysql.ts"
import type { Row } from "../pool/client.ts"
import { ownerIn } from "../postgres/queueEntries.ts"
import { held, heldBy, holderOf, isLive, malformedRow, parseRow, textOf, tombstoneOf } from "../table/row.ts"
import { entriesOf, type Entry, maxHolders } from "./columnFormat.ts"
import { type ReservationView, reservationViewOf } from "./reservationView.ts"
import { maxSweptEntries, type RunStatement } from "./statements.ts"

/** A lock's row with its permit holders and readers, as read for one batch of requests. */
export interface Snapshot extends ReservationView {
  /** The batch's owner ids that have a tombstone: they were released, and must not get the lock. */
  readonly tombstoned: ReadonlySet<string>
  /** The holders of permits or read locks, including expired ones. Empty if the lock is free or held exclusively. */
  readonly entries: ReadonlyArray<Entry>
  /** PostgreSQL's encoded queue of waiters; `""` on other databases. */
  readonly queue: string
  /** The encoded owner id of the first waiter; `""` if the queue is empty. */
  readonly queueHead: string
  /** For how many more milliseconds only the first waiter in the queue may take the lock. */
  readonly turnRemainingMillis: number
}

/** Reads the row. Also extends the queue entry of `queuedOwner`, if that entry is about to expire. */
export const readParts = (
  run: RunStatement,
  key: string,
  ownerIds: ReadonlyArray<string> = [""],
  queuedOwner?: string
): Effect.Effect<Snapshot, Failure> =>
  Effect.flatMap(
    run(
      queuedOwner === undefined ? "read" : "readAndExtendQueueEntry",
      key,
      { owner: queuedOwner ?? "" },
      ownerIds.map((ownerId) => ({ tombstone: tombstoneOf(ownerId) }))
    ),
    ([row = {}]) => snapshotOf(row, ownerIds)
  )

/** Reads the lock's row. If some permits or read locks have expired, removes them and reads again. */
export const sweepAndRead = (
  run: RunStatement,
  key: string,
  ownerIds: ReadonlyArray<string>
): Effect.Effect<Snapshot, Failure> =>
  Effect.flatMap(readParts(run, key, ownerIds), (snapshot) => sweep(run, key, ownerIds, snapshot))

/** Removes from the row the holders that `snapshot` shows as expired. If there were any, reads the row again. */
export const sweep = Effect.fnUntraced(function*(
  run: RunStatement,
  key: string,
  ownerIds: ReadonlyArray<string>,
  snapshot: Snapshot
): Effect.fn.Return<Snapshot, Failure> {
  const expired = snapshot.entries.filter(({ until }) => until <= snapshot.now)
  if (expired.length === 0) return snapshot
  for (const chunk of Arr.chunksOf(expired, maxSweptEntries)) {
    const texts = Arr.makeBy(maxSweptEntries, (n) => [`expired${n}`, (chunk[n] ?? chunk[0]).text])
    yield* run("sweep", key, { ...Object.fromEntries(texts), latest: Math.max(...chunk.map(({ until }) => until)) })
  }
  return yield* readParts(run, key, ownerIds)
})

export const isHeldExclusively = ({ entries, lockRow }: Pick<Snapshot, "entries" | "lockRow">): boolean =>
  isLive(lockRow) && entries.length === 0

/** Returns the permit holders and readers whose leases have not expired. */
export const liveEntries = ({ entries, now }: Snapshot): ReadonlyArray<Entry> =>
  entries.filter(({ until }) => until > now)

/**
 * Returns one `Holder` that represents all `entries`: it has their latest expiry, and their permit totals as metadata.
 */
export const sharedHolder = ({ now, lockRow }: Snapshot, entries: ReadonlyArray<Entry>): Holder => ({
  ...holderOf({ ...lockRow!, remaining: entries.reduce((max, { until }) => Math.max(max, until - now), 0) / 1000 }),
  metadata: {
    ...summaryOf(entries),
    ...(entries.length >= maxHolders && { full: `a lock has at most ${maxHolders} holders here` })
  }
})

/**
 * Builds the refusal for an attempt. For a caller that wants permits or a read lock (`part`), `retryAfter` is the time
 * until the first holder expires. For an exclusive lock, it is the time until the last holder expires.
 */
export const refusalOf = (snapshot: Snapshot, part: Part | undefined): Held => {
  const { entries, now, lockRow } = snapshot
  if (entries.length === 0) return heldBy(lockRow)
  const end = entries.map(({ until }) => until).reduce((a, b) => part === undefined ? Math.max(a, b) : Math.min(a, b))
  return held([sharedHolder(snapshot, entries)], (end - now) / 1000)
}

/** Parses the result of the SQL statement `read` into a `Snapshot`. */
export const snapshotOf = Effect.fnUntraced(
  function*(row: Row, ownerIds: ReadonlyArray<string>): Effect.fn.Return<Snapshot, Failure> {
    if ("autocommit" in row) yield* checkSession(row)
    if (!/^\d+$/.test(textOf(row["now"]))) return yield* malformedRow
    const lockRow = row["token"] === null ? undefined : yield* parseRow(row)
    const isShared = isLive(lockRow) && lockRow.owner === shared
    const [tombstoned, queue] = [textOf(row["dead"]), textOf(row["queue"])]
    const { now, reservation } = reservationViewOf(row, lockRow)
    return {
      lockRow,
      now,
      reservation,
      tombstoned: new Set(ownerIds.filter((_, index) => tombstoned[index] === "y")),
      entries: isShared ? yield* Effect.fromResult(entriesOf(textOf(row["parts"]))) : [],
      queue,
      queueHead: ownerIn(queue.split("|", 2)[1] ?? ""),
      turnRemainingMillis: Number(row["turn"] ?? 0)
    }
  }
)
