/** The torture on S3, DynamoDB, Azure Blob, MongoDB and NATS, one server at a time. */
import { assert, describe, it } from "@effect/vitest"
import { Effect } from "effect"
import { createRequire } from "node:module"
import { chosenStores, presentStores } from "../../support/servers/stores.ts"
import { showReplay, showReport } from "./report.ts"
import { seed, shortRun } from "./shortRun.ts"
import { testbedOf } from "./testbeds.ts"
import { torture } from "./torture.ts"

// Version 5.0 of the MongoDB driver only half-closes a connection, so a socket with an unread reply stays open.
const hasLeakyMongoDriver = createRequire(import.meta.url)("mongodb/package.json").version.startsWith("5.0.")
const isDriverLeak = (backend: string, what: string) =>
  backend === "mongodb" && hasLeakyMongoDriver && /more (TCPSocketWrap|file descriptor \(socket\))/.test(what)

for (const store of chosenStores) {
  describe.skipIf(!presentStores.includes(store))(`${store.backend} on ${store.name}`, () => {
    it.live("five processes exclude each other under kills, stops and cut connections", () =>
      Effect.gen(function*() {
        const report = yield* torture({ ...shortRun, testbed: testbedOf(store), seed, workers: 5, millis: 60_000 })
        assert.isTrue(
          report.violations.every(({ what }) => isDriverLeak(store.backend, what)) && report.counts.writes > 0,
          `${showReport(report)}\n${showReplay(report, 60)}`
        )
      }))
  })
}
