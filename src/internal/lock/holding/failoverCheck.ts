/**
 * Renews all held leases when the backend reports a possible failover or restart, in which the server may have lost
 * locks. Otherwise a holder would notice the loss only at its next regular renewal, and could overlap a new holder.
 *
 * An early renewal that fails is retried in the next round, until the lease's regular renewal is due. Regular renewals
 * never wait for a round.
 */
import * as Effect from "effect/Effect"
import * as Exit from "effect/Exit"
import type * as Fiber from "effect/Fiber"
import type { Implementation } from "../../../LockBackend.ts"
import { sleepInBackground } from "../support/timer.ts"
import type { Grant } from "./grant.ts"
import type { Grants } from "./grants.ts"

/** The minimum milliseconds between two rounds of renewals, so that a flapping connection causes no flood. */
const minInterval = 1000

/** The most early renewals at once on any backend. Thousands would time out, and delay the renewals that are due. */
const maxConcurrency = 256

/** Renews all leases of one backend instance ahead of schedule, each time the backend reports a failover. */
export class FailoverCheck {
  private readonly grants: Grants
  /** The limit on concurrent early renewals: at most half of the connections, so that callers still get some. */
  private readonly maxInFlight: number
  private readonly unwatch: (() => void) | undefined
  /** Whether the backend has reported a failover since the last round of renewals began. */
  private isRoundDue = false
  private fiber: Fiber.Fiber<void> | undefined

  constructor(backend: Implementation, grants: Grants) {
    this.grants = grants
    this.maxInFlight = Math.min(maxConcurrency, Math.ceil((backend.connections ?? Infinity) / 2))
    this.unwatch = backend.watchFailovers?.(() => this.onFailover())
  }

  close(): void {
    this.unwatch?.()
    this.isRoundDue = false
    this.fiber?.interruptUnsafe()
  }

  private onFailover(): void {
    this.isRoundDue = true
    if (this.fiber === undefined) this.startRound()
  }

  private startRound(): void {
    const grants = [...this.grants].filter(({ renewal }) => this.isRoundDue || renewal.hasFailedEarly)
    this.isRoundDue = false
    if (grants[0] === undefined) return
    const renewAll = Effect.forEach(grants, renewEarly, { concurrency: this.maxInFlight, discard: true })
    const round = Effect.all([sleepInBackground(minInterval), renewAll], { concurrency: 2, discard: true })
    // Borrow a lock holder's Effect context to get its `Clock`. Yield first, so that `this.fiber` is set before any
    // renewal runs. Otherwise a renewal that reports another failover would start a second round at the same time.
    this.fiber = Effect.runForkWith(grants[0].context)(Effect.andThen(Effect.yieldNow, round))
    this.fiber.addObserver((exit) => {
      this.fiber = undefined
      // A round that `close` has interrupted, or whose clock has thrown, must not be followed by retries.
      if (this.isRoundDue || Exit.isSuccess(exit)) this.startRound()
    })
  }
}

const renewEarly: (grant: Grant) => Effect.Effect<void> = Effect.fnUntraced(function*({ renewal }: Grant) {
  // The server from before the failover may still confirm a renewal in flight, so wait for that one and send another.
  yield* renewal.settled
  renewal.startEarly()
  yield* renewal.settled
})
