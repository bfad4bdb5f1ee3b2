import { assert, describe, it } from "@effect/vitest"
import { Effect, Exit } from "effect"
import * as Scripts from "../../../src/backends/redlock/scripts.ts"
import { isInstalled } from "../../support/servers/ServerProcess.ts"
import { master } from "./masters.ts"
import { checks, on } from "./scriptChecks.ts"

const mutants: ReadonlyArray<readonly [name: string, find: string, replace: string]> = [
  ["a holder whose record was lost must be beyond its own tokens", "seen = stored - 64", "seen = stored - 1"],
  ["a holder whose record was lost may come back whatever was given since", "seen = stored - 64", "seen = 0"],
  ["a master keeps the first token of a grant only", "token + 63", "token"]
]

describe.skipIf(!isInstalled("redis-server"))("deliberate bugs in the script of Redlock", () => {
  it.live("a check fails for each deliberate bug in the script", () =>
    Effect.gen(function*() {
      const { client } = yield* master()
      for (const [name, find, replace] of mutants) {
        assert.lengthOf(Scripts.take.source.split(find), 2, name)
        const wrong = Scripts.take.source.replace(find, replace)
        const exits = yield* Effect.forEach(
          Object.values(checks),
          (check) => Effect.exit(Effect.flatMap(on(client, wrong), check))
        )
        assert.isTrue(exits.some(Exit.isFailure), name)
      }
    }))
})
