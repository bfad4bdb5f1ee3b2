/**
 * Renews all held leases when the backend reports a possible failover or restart, in which the server may have lost
 * locks. Otherwise a holder would notice the loss only at its next regular renewal, and could overlap a new holder.
 *
 * The renewals are sent in rounds. One that fails is retried in the next round, until the lease's regular renewal is
 * due. Regular renewals never wait for a round. Each shard has its own rounds, so that a silent one delays no other.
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

/** The most early renewals at once on any shard. Thousands would time out, and delay the renewals that are due. */
const maxConcurrency = 256

/** Renews all leases of one backend instance ahead of schedule, each time the backend reports a failover. */
export class FailoverCheck {
  private readonly grants: Grants
  private readonly shardOf: Implementation["shardOf"]
  /** A shard's limit on concurrent early renewals: at most half of its connections, so that callers still get some. */
  private readonly maxInFlight: number
  private readonly unwatch: (() => void) | undefined
  /** The grants that were held at a report of a failover, and have not been in a round since. */
  private readonly due = new WeakSet<Grant>()
  /** The round that is under way on each shard. A backend without shards has only the key `undefined`. */
  private readonly rounds = new Map<string | undefined, Fiber.Fiber<void>>()
  private isClosed = false

  constructor(backend: Implementation, grants: Grants) {
    this.grants = grants
    this.shardOf = backend.shardOf
    this.maxInFlight = Math.min(maxConcurrency, Math.ceil((backend.connections ?? Infinity) / 2))
    this.unwatch = backend.watchFailovers?.(() => this.onFailover())
  }

  close(): void {
    this.unwatch?.()
    this.isClosed = true
    for (const round of this.rounds.values()) round.interruptUnsafe()
  }

  private onFailover(): void {
    for (const grant of this.grants) this.due.add(grant)
    this.startRounds({ withRetries: false })
  }

  private startRounds({ withRetries }: { readonly withRetries: boolean }): void {
    if (this.isClosed) return
    const wanted = [...this.grants].filter((grant) =>
      this.due.has(grant) || (withRetries && grant.renewal.hasFailedEarly)
    )
    for (const [shard, grants] of Map.groupBy(wanted, ({ key }) => this.shardOf?.(key))) {
      if (!this.rounds.has(shard)) this.startRound(shard, grants)
    }
  }

  private startRound(shard: string | undefined, grants: ReadonlyArray<Grant>): void {
    for (const grant of grants) this.due.delete(grant)
    const renewAll = Effect.forEach(grants, renewEarly, { concurrency: this.maxInFlight, discard: true })
    const round = Effect.all([sleepInBackground(minInterval), renewAll], { concurrency: 2, discard: true })
    // Borrow a lock holder's Effect context to get its `Clock`. Yield first, so that the round is in `rounds` before
    // any renewal runs. Otherwise a renewal that reports another failover would start a second round at the same time.
    const fiber = Effect.runForkWith(grants[0]!.context)(Effect.andThen(Effect.yieldNow, round))
    this.rounds.set(shard, fiber)
    fiber.addObserver((exit) => {
      this.rounds.delete(shard)
      // A round whose clock has thrown would fail again at once, so it is not followed by retries.
      this.startRounds({ withRetries: Exit.isSuccess(exit) })
    })
  }
}

const renewEarly: (grant: Grant) => Effect.Effect<void> = Effect.fnUntraced(function*({ renewal }: Grant) {
  // The server from before the failover may still confirm a renewal in flight, so wait for that one and send another.
  yield* renewal.settled
  renewal.startEarly()
  yield* renewal.settled
})
