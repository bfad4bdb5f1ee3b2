/**
 * The renewals of plain locks on PostgreSQL. Those that arrive together share one statement, whatever their keys.
 *
 * That statement skips a row that is locked, so that one row can't hold up the other leases. The renewal of a skipped
 * row is then sent alone, and waits for it.
 */
import * as Effect from "effect/Effect"
import type { Lost, Renewed, RenewRequest } from "../../LockBackend.ts"
import { Batches, type Member, replies } from "./batches.ts"
import type { Row, Send } from "./client.ts"
import type { Failure } from "./errors.ts"
import type { Operations } from "./operations.ts"
import { mostMembers } from "./partStatements.ts"
import type { statementsOf } from "./postgresStatements.ts"
import { millisOf, ownerOf, tokenOf } from "./record.ts"

/** The operation `renew`. */
export const renewing = (
  send: Send,
  namespace: string,
  statements: ReturnType<typeof statementsOf>
): Operations["renew"] => {
  const alone = (request: RenewRequest): Effect.Effect<Renewed | Lost, Failure> =>
    Effect.map(send(statements.renew, [namespace, ...valuesOf(request)]), ([row]) => replyOf(request, row))

  // Each round has a key of its own, so none waits for another.
  let round = 0
  const together = new Batches<Renewal, Renewed | Lost | undefined>(mostMembers, (members) => {
    round++
    if (members.length === 1) return Effect.map(alone(members[0].request), (reply) => replies(members, () => reply))
    const wanted = JSON.stringify(members.map(({ request }) => valuesOf(request)))
    return Effect.map(
      send(statements.renewAll, [namespace, wanted]),
      (rows) =>
        replies(members, ({ request }, n) => rows[n]?.["verdict"] === "skipped" ? undefined : replyOf(request, rows[n]))
    )
  })

  return (request) =>
    Effect.flatMap(
      Effect.suspend(() =>
        together.join({ key: String(round), ownerId: request.ownerId, budget: request.budget, request })
      ),
      (reply) => reply === undefined ? alone(request) : Effect.succeed(reply)
    )
}

// -----------------------------------------------------------------------------
// internal
// -----------------------------------------------------------------------------

interface Renewal extends Member {
  readonly request: RenewRequest
}

const valuesOf = ({ handle, key, ownerId, ttl }: RenewRequest) => [
  key,
  ownerOf(ownerId),
  millisOf(ttl),
  tokenOf(handle)
]

const replyOf = ({ handle, ttl }: RenewRequest, row: Row | undefined): Renewed | Lost =>
  row?.["verdict"] === "renewed"
    ? { _tag: "Renewed", handle, grantedTtl: ttl }
    : { _tag: "Lost", reason: row?.["verdict"] === "taken" ? "Taken" : "Gone" }
