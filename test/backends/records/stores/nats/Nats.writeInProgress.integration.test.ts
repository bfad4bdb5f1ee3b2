/** The refusal that a NATS cluster gives while it replicates another write, simulated on one server. */
import { assert, describe, it } from "@effect/vitest"
import { Effect } from "effect"
import * as Nats from "effect-lock/layers/Nats"
import { threshold } from "../../../../../src/backends/records/spuriousConflicts.ts"
import { operationsWith } from "../../../../support/backends/operations.ts"
import { natsClient } from "../../../../support/backends/storeLocks.ts"
import { nats, presentStores } from "../../../../support/servers/stores.ts"

const operations = operationsWith({ ttl: "10 minutes", budget: "1 minute" })

describe.skipIf(!presentStores.includes(nats))("NATS", () => {
  it.live("refusals while another write is being replicated stay Throttled, and never become Misconfigured", () =>
    Effect.gen(function*() {
      const client = yield* natsClient((yield* nats.start).port)
      const locks = operations(yield* Nats.make({ client, bucket: "locks" }))
      const renew = locks.renew("first", (yield* locks.acquire("first")).handle)
      const request = client.request.bind(client)
      const data = new TextEncoder().encode(JSON.stringify({ error: { code: 400, err_code: 10_164, description: "" } }))
      client.request = async (subject, ...rest) =>
        subject === "$KV.locks.n-/l-k"
          ? Object.defineProperty(await request("$JS.API.INFO", "", { timeout: 60_000 }), "data", { value: data })
          : request(subject, ...rest)
      const refused = Effect.map(Effect.flip(renew), ({ message }) => message)
      for (const outcome of [yield* refused, yield* Effect.delay(refused, threshold.millis)]) {
        assert.match(outcome, /Throttled: the store refused 6 writes in a row/, outcome)
      }
    }))
})
