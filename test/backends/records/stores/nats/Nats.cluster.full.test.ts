/** NATS with a bucket on three servers. */
import { it } from "@effect/vitest"
import { Effect } from "effect"
import { onNatsCluster } from "../../../../support/backends/storeLocks.ts"
import { describeStore } from "../../../../support/servers/describeStore.ts"
import * as Stores from "../../../../support/servers/stores.ts"
import { assertLockSurvives } from "../../clients/serverTests.ts"

describeStore(Stores.nats, () => {
  it.live("a holder keeps its lock when the leader of three servers is killed", () =>
    Effect.gen(function*() {
      const { servers } = yield* Stores.natsCluster
      yield* assertLockSurvives((yield* Stores.natsLeader(servers)).kill, onNatsCluster(servers))
    }))
})
