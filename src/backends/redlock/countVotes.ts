/**
 * Counts the nodes' votes for one try.
 */
import * as Duration from "effect/Duration"
import { type BackendReason, Misconfigured, TimedOut } from "../../LockError.ts"
import { maxTokenAgeMicros, type NodeRecord, type TakeReply, tokensPerGrant } from "./node.ts"
import type { NodeState } from "./nodeState.ts"
import * as Quorum from "./quorum.ts"
import type { Vote } from "./sendToAllNodes.ts"

/**
 * The result of one round of voting.
 *
 * - `Won`: a majority has accepted the same fencing token.
 * - `Again`: a majority would accept another token, of at least `fence`. `failure` is the error to report if this was
 *   the last round. It is undefined if other callers were simply faster.
 * - `Held`: a majority voted, but too many of them refused. `freeNodes` counts those that would have granted the lock.
 * - `Failed`: fewer than a majority of the nodes voted.
 */
export type Verdict =
  | { readonly _tag: "Won"; readonly fence: number }
  | { readonly _tag: "Again"; readonly fence: number; readonly failure: BackendReason | undefined }
  | { readonly _tag: "Held"; readonly records: ReadonlyArray<NodeRecord>; readonly freeNodes: number }
  | { readonly _tag: "Failed"; readonly reason: BackendReason }

type Votes = ReadonlyArray<Vote<TakeReply>>

/** Returns the result of the vote, or `undefined` if it is still open. `waiting` counts the outstanding answers. */
export const decide = (quorum: Quorum.Quorum, votes: Votes, waiting: number): Verdict | undefined => {
  const { majority } = quorum
  const accepted = new Map<number, number>()
  const records: Array<NodeRecord> = []
  // Nodes on which the lock is free or ours, whether or not they accepted the proposed token.
  let willing = 0
  let refused = 0
  let nextFence = 0
  let tooHighCount = 0
  let isTokenTooOld = false
  for (const vote of votes) {
    if (vote._tag !== "Answered") continue
    const { reply } = vote
    if (reply._tag === "Ok") {
      accepted.set(reply.fence, (accepted.get(reply.fence) ?? 0) + 1)
      nextFence = Math.max(nextFence, reply.fence + tokensPerGrant)
      willing++
    } else if (reply._tag === "TooLow") {
      nextFence = Math.max(nextFence, reply.stored + 1)
      isTokenTooOld ||= reply.stored <= reply.clock - maxTokenAgeMicros
      willing++
    } else if (reply._tag === "TooHigh") {
      tooHighCount++
      willing++
    } else {
      if (reply._tag === "Held") records.push(reply.record)
      refused++
    }
  }
  let leadingCount = 0
  for (const [fence, count] of accepted) {
    if (count >= majority) return { _tag: "Won", fence }
    leadingCount = Math.max(leadingCount, count)
  }
  if (leadingCount + waiting >= majority) return undefined
  if (willing >= majority) {
    if (tooHighCount > 0) {
      return { _tag: "Again", fence: nextFence, failure: failed(quorum, votes, willing - tooHighCount, refused) }
    }
    return { _tag: "Again", fence: nextFence, failure: isTokenTooOld ? tokenTooOldError() : undefined }
  }
  if (willing + waiting >= majority) return undefined
  if (willing + refused >= majority) return { _tag: "Held", records, freeNodes: willing }
  // Before failing, wait for the remaining nodes, so that the error can say what went wrong on each.
  return waiting > 0 ? undefined : { _tag: "Failed", reason: failed(quorum, votes, willing, refused) }
}

const failed = (quorum: Quorum.Quorum, votes: Votes, granted: number, held: number): BackendReason => {
  const withClockErrors = votes.map((vote, index): Vote<TakeReply> =>
    vote._tag === "Answered" && vote.reply._tag === "TooHigh"
      ? { _tag: "Failed", reason: clockBehindError(quorum.members[index]!) }
      : vote
  )
  return Quorum.failed(quorum, withClockErrors, { granted, held })
}

const tokenTooOldError = (): BackendReason =>
  new TimedOut({
    after: Duration.millis(maxTokenAgeMicros / 1000),
    detail: "the fencing token was too old when it reached a node: the request took more than a second, or that "
      + "node's clock is ahead. No option raises this limit of one second, which protects the tokens after data loss"
  })

const clockBehindError = ({ node: { name } }: NodeState): BackendReason =>
  new Misconfigured({
    detail: `the clock of ${name} is more than a minute behind the other nodes, so it refuses their fencing tokens. `
      + "Set its clock"
  })
