/** Persistent locks on S3, DynamoDB, Azure Blob, MongoDB and NATS. */
import { Effect } from "effect"
import { backendAt } from "../support/backends/storeLocks.ts"
import { describeStore } from "../support/servers/describeStore.ts"
import { oncePerFile } from "../support/servers/oncePerFile.ts"
import { conformanceStores } from "../support/servers/stores.ts"
import { testHistories } from "./histories.ts"

for (const store of conformanceStores) {
  describeStore(store, () => {
    const server = oncePerFile(store.start)
    testHistories(Effect.map(server, ({ port }) => (namespace) => backendAt(store.url(port), namespace)))
  })
}
