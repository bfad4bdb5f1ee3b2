/** Persistent locks on S3, DynamoDB, Azure Blob, MongoDB and NATS. */
import { Effect } from "effect"
import { backendAt, tried } from "../support/backends/storeLocks.ts"
import { describeStore } from "../support/servers/describeStore.ts"
import { oncePerFile } from "../support/servers/oncePerFile.ts"
import { conformanceStores } from "../support/servers/stores.ts"
import { until } from "../support/until.ts"
import { testHistories } from "./histories.ts"

/** A layer's first requests check the store within a fixed time. On a slow machine, that would fail a history's step. */
const connected = (url: string, namespace: string | undefined) =>
  Effect.tap(
    backendAt(url, namespace),
    (backend) =>
      until(
        "the store grants a lock",
        Effect.suspend(() => tried(Effect.succeed(backend), crypto.randomUUID())),
        (outcome) => outcome === "granted"
      )
  )

for (const store of conformanceStores) {
  describeStore(store, () => {
    const server = oncePerFile(store.start)
    testHistories(Effect.map(server, ({ port }) => (namespace) => connected(store.url(port), namespace)))
  })
}
