/**
 * The states, reply codes and limits that the Lua scripts share with their callers.
 */

/** The state in a lock's record. These letters are stored in Redis, where other library versions read them too. */
export const State = {
  held: "h",
  /** Reserved for a waiter that has not claimed it yet. */
  reserved: "w",
  /** The lock was broken or is in a cooldown, and can't be renewed. */
  draining: "d",
  /** Permits or read locks are held. This one record represents all their holders. */
  shared: "s"
} as const

/** The stored state of a waiter's queue entry: see `queueExpiry.ts`. */
export const QueueEntryState = { confirmed: "c", doubted: "d" } as const

/** A boolean in a reply. Redis would turn Lua's `false` into null. */
export const Flag = { no: 0, yes: 1 } as const

/** The first item of the reply to an attempt. */
export const AcquireReply = {
  refused: 0,
  granted: 1,
  /** The script stopped after skipping `maxSkipped` dead waiters in the queue, so the caller must send it again. */
  moreWaiters: 2,
  /** The script did nothing, because a waiter outside the queue has a reservation. See `waiting/reservations.ts`. */
  reserved: 3,
  /** The script did nothing, because the server lacks the write that the attempt expects. See `restartGuard.ts`. */
  witnessLost: 4
} as const

/** The reply to a renewal. `taken`: another owner holds the lock. `gone`: the lease expired or was ended by force. */
export const RenewReply = { taken: -1, gone: 0, renewed: 1 } as const

/**
 * The reply to a release. `…WithMoreWaiters` means that the script stopped partway through the queue of waiters, so the
 * caller must run the script `wakeNext` to continue.
 */
export const ReleaseReply = { notHeld: 0, released: 1, notHeldWithMoreWaiters: 2, releasedWithMoreWaiters: 3 } as const

/** The reply to a request to break a lock, that is, to force its release. */
export const BreakReply = { notHeld: 0, draining: 1, freed: 2, freedWithMoreWaiters: 3 } as const

/** The reply of `wakeNext`. */
export const WakeNextReply = { done: 0, moreWaiters: 1 } as const

/** The ttl of the token counter. It must outlive any lease, which lasts at most 24 hours without a renewal. */
export const counterTtl = 48 * 60 * 60 * 1000

/** What PTTL replies for a key that does not exist. */
export const noSuchKey = -2
