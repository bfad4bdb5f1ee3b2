/** Persistent locks on S3, DynamoDB, Azure Blob, MongoDB and NATS. */
import { describe } from "@effect/vitest"
import { Effect } from "effect"
import { backendAt } from "../support/backends/storeLocks.ts"
import { oncePerFile } from "../support/servers/oncePerFile.ts"
import { presentStores } from "../support/servers/stores.ts"
import { testHistories } from "./histories.ts"

for (const store of presentStores) {
  describe(`${store.backend} on ${store.name}`, () => {
    const server = oncePerFile(store.start)
    testHistories(Effect.map(server, ({ port }) => (namespace) => backendAt(store.url(port), namespace)))
  })
}
