/** `run --permits` and `run --read`, and how `inspect`, `list` and `break` show their parts. */
import { assert, describe, it } from "@effect/vitest"
import { Effect } from "effect"
import { effectLock, files, run } from "../../support/commandLine.ts"
import { redisServer } from "../../support/servers/RedisServer.ts"
import { isInstalled } from "../../support/servers/ServerProcess.ts"
import { until } from "../../support/until.ts"

/** A command that runs under its part until its input has a line. */
const holding = (env: Readonly<Record<string, string>>, ...how: ReadonlyArray<string>) =>
  Effect.gen(function*() {
    const script = "echo \"$EFFECT_LOCK_OWNER_ID ${EFFECT_LOCK_FENCING_TOKEN-none}\"; read line"
    const running = yield* effectLock(["run", ...how, "--", "sh", "-c", script], { env })
    yield* until("the command runs", () => running.stdout().includes("\n"))
    const [ownerId = "", token] = running.stdout().trim().split(" ")
    return { ...running, ownerId, token }
  })

describe.concurrent("parts on the command line", () => {
  it.live.skipIf(!isInstalled("redis-server"))(
    "two commands hold two permits, and a third is refused until one is broken",
    () =>
      Effect.gen(function*() {
        const env = { EFFECT_LOCK_URL: (yield* redisServer()).url }
        const [first, second] = yield* Effect.all([1, 2].map(() => holding(env, "--permits", "2", "exports")), {
          concurrency: 2
        })
        assert.strictEqual(first!.token, "none")
        const third = run(["run", "--permits", "2", "--try", "exports", "--", "true"], { env })
        const refused = yield* third
        assert.strictEqual(refused.code, 75)
        assert.match(refused.stderr, /held by callers with 2 of 2 permits; .* effect-lock inspect .*exports\n/)
        const { stdout } = yield* run(["inspect", "exports"], { env })
        assert.include(stdout, "lock \"exports\" is held by callers with 2 of 2 permits\n")
        assert.lengthOf(stdout.match(/^ +part +1 of 2 permits$/gm)!, 2)
        assert.include(stdout, second!.ownerId)
        const broken = yield* run(["break", "--now", "exports", first!.ownerId], { env })
        assert.include(broken.stdout, "the other holders keep their parts")
        assert.strictEqual((yield* third).code, 0)
        second!.write("\n")
        assert.strictEqual(yield* second!.ended, 0)
      })
  )

  it.live.skipIf(!isInstalled("redis-server"))(
    "readers run together, and a writer after them",
    () =>
      Effect.gen(function*() {
        const env = { EFFECT_LOCK_URL: (yield* redisServer()).url }
        const reader = yield* holding(env, "--read", "index")
        assert.strictEqual((yield* run(["run", "--read", "--try", "index", "--", "true"], { env })).code, 0)
        assert.match((yield* run(["list"], { env })).stdout, new RegExp(`PART .*\nindex +${reader.ownerId} +1 reader `))
        const writer = yield* effectLock(["run", "--verbose", "index", "--", "echo", "written"], { env })
        yield* until("the writer waits", () => writer.stderr().includes("which is held by 1 reader"))
        assert.strictEqual(writer.stdout(), "")
        reader.write("\n")
        assert.strictEqual(yield* writer.ended, 0)
      })
  )

  const wrong = [
    [64, /1 to 1000000/, "--permits", "0"],
    [64, /--permits and --read can't be combined/, "--permits", "2", "--read"],
    [64, /--read and --at-least-for can't be combined/, "--read", "--at-least-for", "1m"],
    [78, /--permits: this backend has no permits .*sqlite:/, "--permits", "2"]
  ] as const
  for (const [code, complaint, ...flags] of wrong) {
    it.live(`${flags.join(" ")} on files runs nothing, and ends with ${code}`, () =>
      Effect.gen(function*() {
        const ended = yield* run(["run", ...flags, "k", "--", "echo", "ran"], { env: yield* files })
        assert.deepStrictEqual([ended.code, ended.stdout], [code, ""])
        assert.match(ended.stderr, complaint)
      }))
  }
})
