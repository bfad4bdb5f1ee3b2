/**
 * Waits for a locked row without filling the pool. A killed process's statement can keep a row locked for minutes, and
 * a few waiters in the database's queue would take every connection from the application.
 *
 * Polling is not enough, because a poll never finds a row free that passes straight from one transaction to the next.
 * So a pool has two slots, whose users may wait in the database's queue. The other waiters poll until they get a
 * slot. A waiter first gets the short slot, and from then on the long slot. The waiters of a row that stays locked
 * thus move to the long slot, and leave the short one to rows that are merely busy.
 *
 * The waiters also poll one at a time. On a distant server, the polls of a few hundred would otherwise fill the pool.
 *
 * A statement on a silent connection may never return, so an overdue user loses its slot to the next waiter.
 */
import * as Effect from "effect/Effect"
import * as Latch from "effect/Latch"
import * as PartitionedSemaphore from "effect/PartitionedSemaphore"
import * as Random from "effect/Random"
import type * as Scope from "effect/Scope"
import { sleepInRealTime } from "../../../internal/common/time/testClock.ts"

/** The slots that the waiters of one pool share. */
export type Slots = Readonly<Record<"polls" | "short" | "long", Slot>>

/** Slots without a waiter. */
export const makeSlots = (): Slots => ({
  polls: { seconds: 0, overdueAfter: 5_000, semaphore: PartitionedSemaphore.makeUnsafe({ permits: 1 }) },
  short: { seconds: 5, overdueAfter: 60_000, semaphore: PartitionedSemaphore.makeUnsafe({ permits: 1 }) },
  long: { seconds: 30, overdueAfter: 120_000, semaphore: PartitionedSemaphore.makeUnsafe({ permits: 1 }) }
})

/** The two ways to try work that locks a row. Each returns `false` if the row was locked. */
export interface Attempts<E> {
  /** Does not wait for the row. */
  readonly poll: Effect.Effect<boolean, E>
  /** Waits in the database's queue. */
  readonly wait: (seconds: number) => Effect.Effect<boolean, E>
  /** If `wait` ignores `seconds`, it always keeps one of the slots, or the waits would add up until they fill the pool. */
  readonly ignoresSeconds?: boolean
}

/** Repeats the attempts on the row `key` until one succeeds. */
export const awaitRow = Effect.fnUntraced(function*<E>(
  { long, polls, short }: Slots,
  key: string,
  { ignoresSeconds, poll, wait }: Attempts<E>
): Effect.fn.Return<void, E> {
  const pollUnlessOpen = Effect.fnUntraced(
    function*(granted: Latch.Latch): Effect.fn.Return<boolean, E, Scope.Scope> {
      const mayPoll = yield* requestSlot(polls, key)
      yield* Effect.raceFirst(granted.await, mayPoll.await)
      return !granted.isOpen() && (yield* poll)
    },
    Effect.scoped
  )
  // A wait that can't be limited gives up the short slot only for the long one.
  const moveToLong = sleepInRealTime(short.seconds * 1000).pipe(
    Effect.andThen(requestSlot(long, key, Effect.never)),
    Effect.flatMap((granted) => granted.await)
  )
  const tryInSlot = Effect.fnUntraced(function*(slot: Slot): Effect.fn.Return<boolean, E, Scope.Scope> {
    const endOfUnlimitedWait = slot === short ? moveToLong : Effect.never
    const granted = yield* requestSlot(slot, key, ignoresSeconds ? endOfUnlimitedWait : undefined)
    // While the slot's user has or awaits the same row, a poll would only add an error to PostgreSQL's log.
    if (!granted.isOpen() && slot.lastKey === key) yield* Effect.raceFirst(granted.await, pause)
    // The first attempt does not queue behind the polls, because most rows are free.
    for (let isFirst = slot === short; !granted.isOpen(); isFirst = false) {
      if (yield* isFirst ? poll : pollUnlessOpen(granted)) return true
      yield* Effect.raceFirst(granted.await, pause)
    }
    return yield* wait(slot.seconds)
  }, Effect.scoped)
  for (let slot = short; !(yield* tryInSlot(slot)); slot = long) yield* pause
})

/**
 * Lets one waiter at a time use a connection, and wait in the database for up to `seconds`. The slot passes round-robin
 * from row to row, so a row with many waiters can't starve the other rows.
 */
interface Slot {
  readonly seconds: number
  /** In milliseconds. */
  readonly overdueAfter: number
  readonly semaphore: PartitionedSemaphore.PartitionedSemaphore<string>
  /** The row that got the slot last. */
  lastKey?: string
}

/** Returns a latch that opens when the caller gets the slot, which it keeps until its scope closes or it is `overdue`. */
const requestSlot = (
  slot: Slot,
  key: string,
  overdue: Effect.Effect<void, never, Scope.Scope> = sleepInRealTime(slot.overdueAfter)
): Effect.Effect<Latch.Latch, never, Scope.Scope> =>
  Effect.tap(Latch.make(), (granted) => {
    const hold = Effect.all([Effect.sync(() => slot.lastKey = key), granted.open, overdue])
    return Effect.forkScoped(slot.semaphore.withPermit(key)(hold), { startImmediately: true })
  })

// The pause is in real time: under a TestClock that nobody advances, Effect.sleep would never reach the next poll.
const pause: Effect.Effect<void> = Effect.flatMap(Random.nextBetween(200, 800), sleepInRealTime)
