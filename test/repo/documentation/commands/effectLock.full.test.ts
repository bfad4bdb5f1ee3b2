/** The pages' example of `verify`, which waits over a minute for leases to expire. */
import { assert, describe, it } from "@effect/vitest"
import { Effect } from "effect"
import { redisServer } from "../../../support/servers/RedisServer.ts"
import { lineWith, project, withUrl } from "./effectLock.ts"
import { lacksAny } from "./terminal.ts"

describe.skipIf(lacksAny("redis-server"))("the pages' commands on Redis", () => {
  it.live("the example of verify finds that the server keeps the laws", () =>
    Effect.gen(function*() {
      const { url } = yield* redisServer()
      const paste = yield* project({})
      const command = withUrl(lineWith("docs/cli.md", "effect-lock verify"), url)
      assert.match(yield* paste(command), /keeps [1-9]\d+ laws, breaks 0;/)
    }))
})
