/**
 * Renews a lease on a Cluster, even while a slot migration splits the lock's keys over two nodes (`clusterScripts.ts`).
 */
import * as Effect from "effect/Effect"
import type { RenewRequest } from "../../LockBackend.ts"
import type { BackendReason } from "../../LockError.ts"
import type { Call } from "./call.ts"
import type { RedisScript } from "./connection/client.ts"
import { escapeOwner, setOf } from "./keys.ts"
import * as ClusterScripts from "./lua/clusterScripts.ts"
import { RenewReply } from "./lua/protocol.ts"
import { millis, renewalArgs } from "./scriptCalls.ts"
import { integerOf } from "./scriptReply.ts"

type Answer = Effect.Effect<unknown, BackendReason>

/**
 * Renews a lease, and returns a `RenewReply`. That takes one request, or four for permits or a read lock whose keys are
 * split over two nodes by a slot migration.
 */
export const renewOnCluster = (call: Call, record: string, request: RenewRequest): Answer => {
  const [owner, ttl] = [escapeOwner(request.ownerId), millis(request.ttl)]
  const args = renewalArgs(request)
  const run = (script: RedisScript, key: string, args: ReadonlyArray<string>): Answer =>
    call.run({ script, keys: [key], args }, Effect.succeed)
  if (request.part === undefined) return run(ClusterScripts.renew, record, args)
  const renewKeyByKey = Effect.fnUntraced(function*(since: string) {
    const set = setOf(record, since)
    const member = yield* run(ClusterScripts.extendPart, `${set}:${owner}`, args)
    if (integerOf(member) === RenewReply.gone) return RenewReply.gone
    if (typeof member !== "string" || !member.endsWith(`|${owner}`)) return undefined
    const reply = yield* run(ClusterScripts.extendMember, set, [member, ttl])
    return integerOf(reply) === RenewReply.renewed
      ? yield* run(ClusterScripts.extendRecord, record, [since, ttl])
      : reply
  })
  return Effect.flatMap(
    run(ClusterScripts.renewPart, record, args),
    (answer) =>
      Array.isArray(answer) && typeof answer[0] === "string" ? renewKeyByKey(answer[0]) : Effect.succeed(answer)
  )
}
