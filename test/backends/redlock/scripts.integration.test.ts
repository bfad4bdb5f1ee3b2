/** Checks of how one master treats the fencing tokens of a grant. */
import { assert, describe, it } from "@effect/vitest"
import { Effect, Exit } from "effect"
import * as Scripts from "../../../src/backends/redlock/scripts.ts"
import { isInstalled } from "../../support/servers/ServerProcess.ts"
import { master } from "./masters.ts"

type Take = (owner: string, token: number, mode?: "raise" | "join") => Effect.Effect<ReadonlyArray<string>>

/** One lock on a master. `now` is a token that fits the master's clock. */
interface On {
  readonly now: number
  readonly take: Take
  readonly forget: Effect.Effect<void>
}

const checks: Readonly<Record<string, (on: On) => Effect.Effect<void>>> = {
  "the next grant's token must be above all tokens of the last grant": ({ forget, now, take }) =>
    Effect.gen(function*() {
      assert.deepStrictEqual(yield* take("a", now), ["Ok", `${now}`])
      yield* forget
      assert.deepStrictEqual(yield* take("b", now + 63), ["TooLow", `${now + 63}`])
      assert.deepStrictEqual(yield* take("b", now + 64), ["Ok", `${now + 64}`])
    }),

  "a master that has lost the lock but kept its tokens accepts the holder again": ({ forget, now, take }) =>
    Effect.gen(function*() {
      yield* take("a", now)
      for (let time = 0; time < 3; time++) {
        yield* forget
        assert.deepStrictEqual(yield* take("a", now, "join"), ["Ok", `${now}`])
      }
      yield* forget
      assert.strictEqual((yield* take("b", now + 63))[0], "TooLow")
    }),

  "a master refuses the earlier holder once it has granted the lock to another": ({ forget, now, take }) =>
    Effect.gen(function*() {
      yield* take("a", now)
      yield* forget
      yield* take("b", now + 64)
      yield* forget
      assert.strictEqual((yield* take("a", now, "join"))[0], "TooLow")
    })
}

const mutants: ReadonlyArray<readonly [name: string, find: string, replace: string]> = [
  ["a holder whose record was lost must be beyond its own tokens", "seen = stored - 64", "seen = stored - 1"],
  ["a holder whose record was lost may come back whatever was given since", "seen = stored - 64", "seen = 0"],
  ["a master keeps the first token of a grant only", "token + 63", "token"]
]

describe.skipIf(!isInstalled("redis-server"))("a master of Redlock", () => {
  let locks = 0
  const on = (client: Effect.Success<ReturnType<typeof master>>["client"], source: string) =>
    Effect.promise(async (): Promise<On> => {
      const [lock, token, dead] = ["l", "f", "t"].map((kind) => `${kind}:${locks}`) as [string, string, string]
      locks++
      const [seconds, micros] = await client.time()
      return {
        now: Number(seconds) * 1_000_000 + Number(micros) + 1_000_000,
        take: (owner, fence, mode) =>
          Effect.promise(async () => {
            const args = [`1|${owner}|1`, String(fence), "60000", "{}", ...(mode === undefined ? [] : [mode])]
            const [, ...reply] = await client.eval(source, 3, lock, token, dead + owner, ...args) as Array<string>
            return reply
          }),
        forget: Effect.asVoid(Effect.promise(() => client.del(lock)))
      }
    })

  it.live.each(Object.entries(checks))("%s", ([, check]) =>
    Effect.gen(function*() {
      const { client } = yield* master()
      yield* check(yield* on(client, Scripts.take.source))
    }))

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
