/**
 * Gives a SQL transaction guard its verdicts from a store in memory.
 */
import * as Effect from "effect/Effect"
import { tokensPerGrant } from "../backends/memory/operations.ts"
import { clockOf, type Store } from "../backends/memory/store.ts"
import { StandIn } from "../backends/sql/guard/standIn.ts"
import type { Values } from "../backends/sql/namedParameters.ts"
import type { Dialect } from "../backends/sql/pool/client.ts"
import { ownerOf } from "../backends/sql/table/row.ts"
import { monotonicOf } from "../Lease.ts"

/** Reads `store` past any simulated network, because a real guard uses the transaction's connection. */
export const sqlStandIn = (dialect: Dialect, namespace: string, store: Store): StandIn =>
  new StandIn(dialect, namespace, {
    selectVerdict: (_statement, values) =>
      Effect.withFiberSucceed((fiber) => verdictOf(store, values, monotonicOf(clockOf(store, fiber)))),
    // The other statements record the token of a hand-over, which no verdict here asks for.
    run: () => Effect.void,
    sendOutside: () => Effect.succeed([])
  })

/** The counterpart of `verdict` in `guard/statements.ts`. */
const verdictOf = (store: Store, { key, namespace, owner, token }: Values, now: number): string => {
  const grant = store.spaces.get(String(namespace))?.grants.get(String(key))
  if (grant === undefined) return "Gone"
  const isLive = grant.expiresAt > now
  if (ownerOf(grant.ownerId) !== owner) return isLive ? "Taken" : "Gone"
  const handOvers = Number(token) - grant.token
  if (handOvers < 0 || handOvers >= tokensPerGrant) return "Gone"
  return isLive ? "Held" : "Expired"
}
