/**
 * Refuses a DynamoDB table that can't keep locks safely.
 */
import type { TableDescription } from "@aws-sdk/client-dynamodb"
import * as Effect from "effect/Effect"
import * as Option from "effect/Option"
import { type BackendReason, Throttled } from "../../../../LockError.ts"
import { misconfigured } from "../../../support/options/layerOptions.ts"

/** The key that the table must have, as error messages describe it. */
export const keySchema = "the partition key \"name\" (String) and no sort key"

/** The failure when refreshed credentials lead to another account's table of the same name. */
export const otherAccount = misconfigured(
  "the credentials were replaced by those of another account, whose table has other locks: put the first account's back"
)

/** Fails if the table has the wrong key, is a global table without strong consistency, or is not ready yet. */
export const checkTable = (table: TableDescription = {}): Effect.Effect<void, BackendReason> => {
  const { AttributeDefinitions, KeySchema, MultiRegionConsistency, Replicas = [], TableArn, TableStatus } = table
  const type = AttributeDefinitions?.find(({ AttributeName }) => AttributeName === "name")?.AttributeType
  if (KeySchema?.length !== 1 || KeySchema[0]?.AttributeName !== "name" || type !== "S") {
    return misconfigured(`the table has the wrong key; allowed: ${keySchema}`)
  }
  // Only a replica in another region makes the table global. `Replicas` may also list the table's own region.
  const region = TableArn?.split(":")[3]
  const isGlobal = Replicas.some(({ RegionName }) => region === undefined || RegionName !== region)
  if (isGlobal && MultiRegionConsistency !== "STRONG") {
    return misconfigured("each region of this global table would grant the lock: use one region, or strong consistency")
  }
  // Until the table is active, requests for its items fail as if it did not exist.
  if (TableStatus !== "CREATING") return Effect.void
  const detail = "the table is still being created: try again when its status is ACTIVE"
  return Effect.fail(new Throttled({ detail, retryAfter: Option.none(), outcome: "none" }))
}
