/** The rules of a fence, for those that are not in a database. */
import { Effect } from "effect"
import { redisServer } from "../support/servers/RedisServer.ts"
import { isInstalled } from "../support/servers/ServerProcess.ts"
import { counterOf, inConditionalStore, inMemory, serveCounter } from "./counters.ts"
import { testFenceRules } from "./rules.ts"

testFenceRules("memory", true, inMemory)
testFenceRules("a store with conditional writes", true, inConditionalStore)
testFenceRules(
  "Redis",
  isInstalled("redis-server"),
  Effect.flatMap(redisServer(), ({ port }) => counterOf("redis", `${port}`))
)
testFenceRules(
  "an HTTP server",
  true,
  Effect.gen(function*() {
    const { register, url } = yield* serveCounter
    const counter = yield* counterOf("http", url)
    return {
      ...counter,
      reset: (seen, to) => Effect.catchTag(register.reset("counter", { seen, to }), "RegisterError", Effect.die)
    }
  })
)
