import { afterAll, describe, it } from "@effect/vitest"
import { Effect, Exit, Scope } from "effect"
import * as Redis from "effect-lock/layers/Redis"
import { BackendLaws } from "effect-lock/testing"
import { redisServer } from "../../../support/servers/RedisServer.ts"
import { isInstalled } from "../../../support/servers/ServerProcess.ts"
import { testLaws } from "../../../support/testLaws.ts"

const title = "Redis with alsoLock keeps the laws"

if (isInstalled("redis-server")) {
  const scope = Scope.makeUnsafe()
  afterAll(() => Effect.runPromise(Scope.close(scope, Exit.void)))
  const { url } = await Effect.runPromise(Scope.provide(redisServer(), scope))
  const environment = Effect.gen(function*() {
    return BackendLaws.LawEnvironment.make({
      first: yield* Redis.make({ url, alsoLock: "mutex:*" }),
      second: yield* Redis.make({ url, alsoLock: "mutex:*" }),
      // Namespaces with the same pattern would share their foreign keys, so each gets its own pattern.
      withNamespace: (namespace) =>
        Redis.make({ url, namespace, alsoLock: `${Buffer.from(namespace).toString("hex")}:*` }),
      contenders: 12,
      acquisitions: 100,
      positions: 60
    })
  })
  await testLaws(title, environment, { concurrent: true })
} else describe.skip(title, () => it("redis-server is not installed", () => {}))
