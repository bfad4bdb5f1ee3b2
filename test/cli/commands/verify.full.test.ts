/** `verify` on a real server, and on two masters behind one address. Each run waits over a minute for leases to end. */
import { assert, describe, it } from "@effect/vitest"
import { Effect } from "effect"
import { effectLock, run, runsUntil } from "../../support/commandLine.ts"
import { redisBalancer } from "../../support/servers/RedisBalancer.ts"
import { redisServer } from "../../support/servers/RedisServer.ts"
import { isInstalled } from "../../support/servers/ServerProcess.ts"

describe.skipIf(!isInstalled("redis-server"))("verify", { concurrent: true }, () => {
  it.live("verify reports that a Redis keeps all laws, and lists its guarantees", () =>
    Effect.gen(function*() {
      const { url } = yield* redisServer()
      const { code, stderr, stdout } = yield* run(["verify", url])
      assert.strictEqual(code, 0, stdout)
      assert.match(stdout, /keeps \d{2,3} laws, breaks 0; \d+ don't apply\n {2}- fencing tokens grow, on a condition/)
      assert.include(stdout, "- persistent locks are supported")
      assert.match(stderr, /^(effect-lock: \d+ of \d+ laws checked\n)+effect-lock: .*They expire after 2 days\n$/)
    }))

  it.live("verify passes a Redis whose user may not list locks, and says which laws it skips", () =>
    Effect.gen(function*() {
      const { port } = yield* redisServer("--user", "locks", "on", ">secret", "~*", "&*", "+@all", "-scan")
      const { code, stderr, stdout } = yield* run(["verify", `redis://locks:secret@127.0.0.1:${port}`])
      assert.strictEqual(code, 0, stdout + stderr)
      assert.match(stdout, /^SKIPPED names\/listed: .*\n +the optional permission to list locks is missing: .*SCAN/m)
      assert.include(stdout, "; 3 skipped for a missing permission")
    }))

  it.live("verify passes a Redis that restarts with its data, and exits with 69 if it stays down", () =>
    Effect.forEach(
      [0, 69],
      Effect.fnUntraced(function*(code) {
        const server = yield* redisServer("--appendonly", "yes")
        const verify = yield* effectLock(["verify", "--json", server.url])
        yield* runsUntil(verify, "verify passes a test", () => verify.stdout().includes("Kept"))
        yield* server.stop
        if (code === 0) yield* Effect.delay(server.start, "3 seconds")
        assert.strictEqual(yield* verify.ended, code, verify.stdout() + verify.stderr())
      }),
      { concurrency: 2 }
    ))

  it.live("verify names the laws that two masters behind one address break", () =>
    Effect.gen(function*() {
      const servers = yield* Effect.all([redisServer(), redisServer()])
      const { url } = yield* redisBalancer((connection) => servers[connection % 2]!.port)
      const { code, stdout } = yield* run(["verify", "--json", url])
      assert.strictEqual(code, 1, stdout)
      const findings = stdout.trimEnd().split("\n").map((line) => JSON.parse(line))
      assert.isAbove(findings.at(-1).Broken, 0)
      assert.include(findings.filter(({ finding }) => finding === "Broken").map(({ law }) => law).join(), "exclusion/")
    }))
})
