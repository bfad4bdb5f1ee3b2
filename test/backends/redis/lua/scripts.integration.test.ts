import { describe, it } from "@effect/vitest"
import { Effect } from "effect"
import { isInstalled } from "../../../support/backends/redisLocks.ts"
import { checks, on, startServers, texts } from "../../../support/redisModel/scriptChecks.ts"
import { oncePerFile } from "../../../support/servers/oncePerFile.ts"

describe.skipIf(!isInstalled("redis-server"))("the Lua scripts", () => {
  const started = oncePerFile(startServers)

  for (const [name, check] of Object.entries(checks)) {
    it.live(name, () => Effect.flatMap(started, (servers) => check(on(servers, texts))))
  }
})
