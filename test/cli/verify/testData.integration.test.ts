/** What `verify` says about the records that it leaves. `kubectl.integration.test.ts` runs its command for Kubernetes. */
import { assert, it } from "@effect/vitest"
import { Effect, Result } from "effect"
import { DatabaseSync } from "node:sqlite"
import { describeTestData } from "../../../src/cli/verify/testData.ts"
import { parse } from "../../../src/urls/parsing/parse.ts"
import { effectLock, folder, program, quoted, run, runsUntil, start } from "../../support/commandLine.ts"

it.effect.each(
  [
    [
      "postgres",
      "postgres://app:s3cr3t@db/app?namespace=app",
      /wait 10 minutes and run: .* prune --url '[^?]*' --namespace ours --older-than 10m$/
    ],
    ["mongodb", "mongodb://app:s3cr3t@db/app", /wait 1 day and run: .* --namespace ours --older-than 24h$/],
    ["redis", "redis://:s3cr3t@db", /expire after 2 days$/],
    ["s3", "s3://app:s3cr3t@my-locks/locks/", /begin with ours\. You can delete/]
  ] as const
)("the advice for %s has no password", ([backend, url, advice]) =>
  Effect.gen(function*() {
    const address = Result.getOrThrow(parse(url))
    const line = yield* describeTestData({ address, backend, mainNamespace: "ours", namespaces: new Set(["ours"]) })
    assert.match(line!, advice)
    assert.notInclude(line, "s3cr3t")
  }))

it.live("the printed prune command removes the run's records, and no other namespace's", () =>
  Effect.gen(function*() {
    const file = `${yield* folder}/locks.db`
    const env = { EFFECT_LOCK_URL: `sqlite://${file}`, EFFECT_LOCK_NAMESPACE: "app" }
    const exitCodeOf = (...args: ReadonlyArray<string>) => Effect.map(run(args, { env }), ({ code }) => code)
    assert.strictEqual(yield* exitCodeOf("migrate"), 0)
    assert.strictEqual(yield* exitCodeOf("acquire", "held", "--owner", "me", "--ttl", "2h", "--wait", "1m"), 0)
    assert.strictEqual(yield* exitCodeOf("run", "unused", "--", "true"), 0)
    const verify = yield* effectLock(["verify", "--json"], { env })
    yield* runsUntil(verify, "verify passes a test", () => verify.stdout().includes("Kept"))
    verify.signal("SIGINT")
    yield* verify.ended
    const [command] = / prune .*/.exec(verify.stderr()) ?? assert.fail(verify.stderr())

    const database = yield* Effect.acquireRelease(
      Effect.sync(() => new DatabaseSync(file)),
      (database) => Effect.sync(() => database.close())
    )
    // Let ten minutes pass.
    database.exec("UPDATE effect_lock SET expires_at = expires_at - 600001")
    const prune = yield* start(["sh", "-c", `${quoted(program)}${command}`], { env })
    assert.strictEqual(yield* prune.ended, 0, prune.stderr())
    assert.match(prune.stdout(), /^removed [1-9]\d* unused locks? in the namespace "effect-lock-verify-/)
    assert.strictEqual(yield* exitCodeOf("inspect", "held", "--quiet"), 0)
    assert.match((yield* run(["prune", "--older-than", "10m"], { env })).stdout, /^removed 1 unused lock /)
  }))
