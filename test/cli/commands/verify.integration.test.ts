/** What `verify` reports before it checks the laws. */
import { assert, describe, it } from "@effect/vitest"
import { Effect } from "effect"
import { run } from "../../support/commandLine.ts"
import { closedPort } from "../../support/servers/closedPort.ts"
import { isInstalled } from "../../support/servers/ServerProcess.ts"

describe.skipIf(!isInstalled("redis-server"))("verify", { concurrent: true }, () => {
  it.live("verify warns about an oddly spelled prefix", () =>
    Effect.gen(function*() {
      const url = `s3://user:password@my-locks/locks?region=us-east-1&endpoint=http://127.0.0.1:${yield* closedPort}`
      assert.include((yield* run(["verify", url])).stderr, "objectPrefix \"locks\" has no slash at its end")
    }))

  it.live("verify fails if the server is down, or the URL has no server", () =>
    Effect.gen(function*() {
      assert.strictEqual((yield* run(["verify", `redis://127.0.0.1:${yield* closedPort}`])).code, 69)
      for (const url of [["memory:"], ["--url", "memory:"]]) {
        const { code, stderr } = yield* run(["verify", ...url])
        assert.deepStrictEqual([code, stderr], [64, "effect-lock: memory: has no server to verify\n"])
      }
      assert.match((yield* run(["verify", "--url", "memory:", "memory:"])).stderr, /there are two URLs/)
    }))
})
