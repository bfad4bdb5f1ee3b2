/**
 * Renews a lease on a Cluster, also while the lock's keys are on two nodes. `clusterScripts.ts` says how.
 */
import type * as Clock from "effect/Clock"
import * as Duration from "effect/Duration"
import * as Effect from "effect/Effect"
import { monotonicOf } from "../../Lease.ts"
import type { RenewRequest } from "../../LockBackend.ts"
import type { BackendReason } from "../../LockError.ts"
import type { RedisScript } from "./client.ts"
import * as Scripts from "./clusterScripts.ts"
import { escapeOwner, setOf } from "./keys.ts"
import { millis, type Server } from "./scriptCalls.ts"
import { integerOf } from "./scriptReply.ts"

type Answer = Effect.Effect<unknown, BackendReason>

/** Answers as the script `renew` does. It takes one request; four for a part whose keys are on two nodes. */
export const renewOnCluster = ({ client, names }: Server, clock: Clock.Clock, request: RenewRequest): Answer => {
  const [owner, ttl, { record }] = [escapeOwner(request.ownerId), millis(request.ttl), names.keysOf(request.key)]
  const args = [owner, request.handle, ttl]
  if (request.part === undefined) return client.run(Scripts.renew, [record], args, request.budget)
  const until = monotonicOf(clock) + Duration.toMillis(request.budget)
  const step = (script: RedisScript, key: string, ...args: ReadonlyArray<string>): Answer =>
    client.run(script, [key], args, Duration.millis(Math.max(until - monotonicOf(clock), 1)))
  const inSteps = Effect.fnUntraced(function*(since: string) {
    const set = setOf(record, since)
    const member = yield* step(Scripts.extendPart, `${set}:${owner}`, ...args)
    if (typeof member !== "string" || !member.endsWith(`|${owner}`)) return integerOf(member) === 0 ? 0 : undefined
    const isCounted = yield* step(Scripts.extendMember, set, member, ttl)
    return integerOf(isCounted) === 1 ? yield* step(Scripts.extendRecord, record, since, ttl) : isCounted
  })
  return Effect.flatMap(
    client.run(Scripts.renewPart, [record], args, request.budget),
    (answer) => Array.isArray(answer) && typeof answer[0] === "string" ? inSteps(answer[0]) : Effect.succeed(answer)
  )
}
