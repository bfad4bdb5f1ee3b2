import { NodeServices } from "@effect/platform-node"
import { assert, describe, it } from "@effect/vitest"
import { Effect } from "effect"
import { redisServer } from "../../support/servers/RedisServer.ts"
import { isInstalled } from "../../support/servers/ServerProcess.ts"
import { sized } from "../../support/size.ts"
import { start } from "./children.ts"

/** Nobody who waits for it to end is heard of within the time of a test. */
const ttl = 3_600_000

const successions = { leader: sized({ whole: 50, sample: 2 }), job: sized({ whole: 10, sample: 1 }) }

describe.skipIf(!isInstalled("redis-server"))("who is told to end is followed at once, with a larger token: as", () => {
  for (const kind of ["leader", "job"] as const) {
    it.live(kind, () =>
      Effect.gen(function*() {
        const { url } = yield* redisServer()
        const candidate = start("standbyWorker.ts", [url, String(ttl), kind])
        let present = yield* candidate
        yield* present.expect("stands")
        let [token = ""] = yield* present.expect("has")
        for (let i = 0; i < successions[kind]; i++) {
          const next = yield* candidate
          yield* next.expect("stands")
          yield* present.signal("SIGTERM")
          const [larger = ""] = yield* next.expect("has")
          assert.isTrue(BigInt(larger) > BigInt(token), `${larger} after ${token}`)
          yield* present.expect("stopped")
          yield* present.ended
          present = next
          token = larger
        }
      }).pipe(Effect.scoped, Effect.provide(NodeServices.layer)), 600_000)
  }
})
