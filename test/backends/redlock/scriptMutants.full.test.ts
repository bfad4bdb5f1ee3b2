import { assert, describe, it } from "@effect/vitest"
import { Effect, Exit } from "effect"
import { isInstalled } from "../../support/servers/ServerProcess.ts"
import { master } from "./masters.ts"
import { checks, on } from "./scriptChecks.ts"
import { changed, mutants } from "./scriptMutants.ts"

describe.skipIf(!isInstalled("redis-server"))("deliberate bugs in the script of Redlock", () => {
  it.live("a check fails for each deliberate bug in the script", () =>
    Effect.gen(function*() {
      const { client } = yield* master()
      for (const mutant of mutants) {
        const wrong = changed(mutant).take!
        const exits = yield* Effect.forEach(
          Object.values(checks),
          (check) => Effect.exit(Effect.flatMap(on(client, wrong), check))
        )
        assert.isTrue(exits.some(Exit.isFailure), mutant.name)
      }
    }))
})
