/**
 * Retries an operation once if it missed a majority because the connections to the nodes were dead.
 *
 * For speed, we don't ask a disconnected node, or wait for one that did not answer. But after this process was idle or
 * paused, all its connections may be dead although every node is up.
 */
import type * as Clock from "effect/Clock"
import * as Duration from "effect/Duration"
import * as Effect from "effect/Effect"
import { monotonicOf } from "../../Lease.ts"
import type { BackendReason } from "../../LockError.ts"
import { isConnectionError } from "../support/errors/errorOutcome.ts"
import type { Quorum } from "./quorum.ts"
import { sendToAll } from "./sendToAllNodes.ts"

/**
 * Runs `operation`. If too few nodes were reachable, waits for a majority and retries once, all within `budget`.
 * `onUnknown` is called before the retry if the first try may have taken effect.
 *
 * If no majority answers in time, later calls fail without a retry, until one of them succeeds.
 */
export const withRetry = <A>(
  quorum: Quorum,
  budget: Duration.Duration,
  clock: Clock.Clock,
  operation: (budget: Duration.Duration) => Effect.Effect<A, BackendReason>,
  onUnknown: () => void = () => {}
): Effect.Effect<A, BackendReason> => {
  const deadline = monotonicOf(clock) + Duration.toMillis(budget)
  const remainingMillis = () => deadline - monotonicOf(clock)
  return Effect.matchEffect(operation(budget), {
    onSuccess: (answer) => {
      quorumsInOutage.delete(quorum)
      return Effect.succeed(answer)
    },
    onFailure: (reason) => {
      if (!isConnectionError(reason) || quorumsInOutage.has(quorum) || remainingMillis() <= 1) {
        return Effect.fail(reason)
      }
      // Stop waiting just before `budget` runs out. The generic timeout error would not name the failed nodes.
      return Effect.flatMap(
        awaitMajority(quorum, remainingMillis() - Math.min(remainingMillis() / 10, 20), clock),
        (hasMajority) => {
          if (!hasMajority) quorumsInOutage.add(quorum)
          if (!hasMajority || remainingMillis() <= 1) return Effect.fail(reason)
          if (reason.outcome !== "none") onUnknown()
          return operation(Duration.millis(remainingMillis()))
        }
      )
    }
  })
}

/** The quorums in which most nodes seem to be down. Their operations are not retried until one succeeds again. */
const quorumsInOutage = new WeakSet<Quorum>()

// Returns whether a majority answers. Each node gets one retry, because the first request may hit a dead connection.
const awaitMajority = (quorum: Quorum, timeout: number, clock: Clock.Clock): Effect.Effect<boolean> =>
  sendToAll(quorum, {
    members: quorum.members,
    timeout,
    send: (member) => Effect.retry(member.identify(timeout, clock), { times: 1 }),
    decide: (votes, waiting) => {
      const hasMajority = votes.filter(({ _tag }) => _tag === "Answered").length >= quorum.majority
      return hasMajority || waiting === 0 ? hasMajority : undefined
    }
  })
