import { afterAll, assert, beforeAll, describe, it } from "@effect/vitest"
import { Effect, Exit, Scope } from "effect"
import * as Scripts from "../../../src/backends/redis/scripts.ts"
import { redisServer } from "../../support/servers/RedisServer.ts"
import { isInstalled, until, visitor } from "./redisLocks.ts"
import { checks, listeners, on, type Servers, texts } from "./scriptChecks.ts"
import { changed, mutants } from "./scriptMutants.ts"

// Processes of several versions run these scripts on one server. A changed script must still exclude the released ones.
it("the scripts of a plain lock are unchanged since their release", () => {
  const hashes = Object.entries(Scripts).flatMap(([name, each]) => typeof each === "object" ? [[name, each.sha1]] : [])
  assert.deepStrictEqual(Object.fromEntries(hashes), {
    acquire: "9399bef1b66dce8cf487578f7c6df184812d13c0",
    breakLock: "46d29e485c0171ed0ac66d60aa84d822fdec5151",
    callNext: "0c8f8fb0e672ef561045c6ff98aa24896831a708",
    close: "a7eb80fdb3e7d1a866223d02311051d671428a22",
    inspect: "3c78eea16cc47538e06253c63c4015ddfebea055",
    release: "97c19a48c50f6a49746b0f9c650dd57d4e2196b3",
    renew: "59a4dc25a800baa3bcf8ce296f09f8fd725c8a65"
  })
})

describe.skipIf(!isInstalled("redis-server"))("the Lua scripts", () => {
  const scope = Scope.makeUnsafe()
  let servers: Servers
  beforeAll(() =>
    Effect.runPromise(Scope.provide(
      Effect.gen(function*() {
        const master = yield* redisServer("--repl-diskless-sync-delay", "0")
        const replica = yield* redisServer("--replicaof", "127.0.0.1", String(master.port))
        const [one, two] = [yield* visitor(master.port), yield* visitor(replica.port)]
        const info = Effect.map(two.call("INFO", "replication"), String)
        yield* until("the replica follows", Effect.map(info, (text) => text.includes("master_link_status:up")))
        servers = { master: one.driver, replica: two.driver }
        yield* listeners(servers)
      }),
      scope
    ))
  )
  afterAll(() => Effect.runPromise(Scope.close(scope, Exit.void)))

  for (const [name, check] of Object.entries(checks)) {
    it.live(name, () => check(on(servers, texts)))
  }

  for (const mutant of mutants) {
    it.live(`a check fails if ${mutant.name}`, () =>
      Effect.gen(function*() {
        const wrong = changed(mutant)
        for (const check of Object.values(checks)) {
          if (Exit.isFailure(yield* Effect.exit(Effect.scoped(check(on(servers, wrong)))))) return
        }
        assert.fail(`all checks pass although ${mutant.name}`)
      }))
  }
})
