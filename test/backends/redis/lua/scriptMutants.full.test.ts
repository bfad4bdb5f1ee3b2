import { assert, describe, it } from "@effect/vitest"
import { Effect, Exit } from "effect"
import { isInstalled } from "../../../support/backends/redisLocks.ts"
import { checks, on, startServers, texts } from "../../../support/redisModel/scriptChecks.ts"
import { changed, mutants } from "../../../support/redisModel/scriptMutants.ts"
import { oncePerFile } from "../../../support/servers/oncePerFile.ts"

describe.skipIf(!isInstalled("redis-server"))("deliberate bugs in the Lua scripts", () => {
  const started = oncePerFile(startServers)

  it.live("control: every check passes without a bug", () =>
    Effect.flatMap(
      started,
      (servers) => Effect.forEach(Object.values(checks), (check) => Effect.scoped(check(on(servers, texts))))
    ))

  for (const mutant of mutants) {
    it.live(`a check fails if ${mutant.name}`, () =>
      Effect.gen(function*() {
        const servers = yield* started
        const wrong = changed(mutant)
        for (const check of Object.values(checks)) {
          if (Exit.isFailure(yield* Effect.exit(Effect.scoped(check(on(servers, wrong)))))) return
        }
        assert.fail(`all checks pass although ${mutant.name}`)
      }))
  }
})
