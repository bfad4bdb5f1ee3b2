/** Weak conditional writes on real servers: an old SeaweedFS, MinIO with several pools, and NATS clusters. */
import { assert, describe, it } from "@effect/vitest"
import { Duration, Effect, Schedule, Stream } from "effect"
import * as Nats from "effect-lock/layers/Nats"
import * as S3 from "effect-lock/layers/S3"
import { BackendLaws } from "effect-lock/testing"
import { execFileSync } from "node:child_process"
import { backendAt, type Made, natsClient, onNatsCluster, tried } from "../../../support/backends/storeLocks.ts"
import { run } from "../../../support/commandLine.ts"
import { pathOf } from "../../../support/servers/ServerProcess.ts"
import * as Stores from "../../../support/servers/stores.ts"
import { until } from "../../../support/until.ts"
import { copied, forgets } from "./reusedRevisions.ts"
import { untilAnswered, whileElecting } from "./serverTests.ts"

const { minio, nats, presentStores, seaweedfs } = Stores
const { promise } = Effect

const budget = Duration.minutes(1)

/** The race laws that two such backends break, in as many races as `effect-lock verify` runs. */
const brokenOn = Effect.fnUntraced(function*(made: Made) {
  const environment = BackendLaws.LawEnvironment.make({ first: yield* made, second: yield* made, budget, races: 200 })
  const laws = BackendLaws.all.filter(({ id }) => id.startsWith("concurrency/race-"))
  const findings = yield* Stream.runCollect(BackendLaws.verify(laws)).pipe(
    Effect.provideService(BackendLaws.LawEnvironment, environment)
  )
  return findings.flatMap((found) => found._tag === "Broken" ? `${found.law.id}: ${found.violation.found}` : []).join()
})

// To run this, name an old build: EFFECT_LOCK_WEED=/opt/seaweedfs-4.09/bin/weed
const isOld = () =>
  Number(/ (\d+\.\d+)/.exec(String(execFileSync(pathOf("weed"), ["version"], { stdio: "pipe" })))?.[1]) < 4.18
if (presentStores.includes(seaweedfs) && isOld()) {
  const refusal = /Misconfigured: SeaweedFS \d\.\d\d can grant a lock twice: use SeaweedFS 4\.18 or newer/

  it.live(
    "a real old SeaweedFS is refused, and grants a lock twice if a proxy hides its name",
    () =>
      Effect.gen(function*() {
        const { port } = yield* seaweedfs.start
        assert.match(yield* tried(backendAt(seaweedfs.url(port))), refusal)
        const { S3Client } = yield* promise(() => import("@aws-sdk/client-s3"))
        const client = new S3Client(Stores.awsOptions(port))
        yield* Effect.addFinalizer(() => Effect.sync(() => client.destroy()))
        client.middlewareStack.add((next) => async (args) => {
          const answer = await next(args)
          delete Object(answer.response).headers.server
          return answer
        }, { step: "deserialize", priority: "low" })
        assert.match(yield* brokenOn(S3.make({ client, bucket: "my-locks" })), /new-key: \d of 4.*used-key: \d of 4/)
      })
  )
}

if (Stores.chosenStores.includes(minio)) {
  it.live.skipIf(!presentStores.includes(minio))(
    "effect-lock verify detects that MinIO with two server pools grants a lock twice",
    () =>
      Effect.gen(function*() {
        const { port } = yield* Stores.minioServer("a{1...4}", "b{1...4}")
        const { code, stdout } = yield* run(["verify"], { env: { EFFECT_LOCK_URL: minio.url(port) } })
        assert.strictEqual(code, 1)
        assert.match(stdout, /race-for-a-new-key is broken.*found \d of 4 Acquired/)
      })
  )
}

describe.skipIf(!presentStores.includes(nats))("a NATS cluster", () => {
  const refusal = /Misconfigured: the bucket "locks" has several replicas.*use NATS 2\.9\.21 or newer/

  it.live("a cluster before 2.9.21 is refused through each server and a leaf node, unless the bucket has one replica", () =>
    Effect.gen(function*() {
      const { leafPort, servers } = yield* Stores.natsCluster
      for (const { port } of [...servers, yield* Stores.natsLeaf(leafPort)]) {
        assert.match(yield* untilAnswered(backendAt(nats.url(port))), Stores.isOldNats() ? refusal : /^granted/)
      }
      const { port } = servers[0]!
      yield* Effect.retry(Effect.tryPromise(() => Stores.natsBucket(port, "single")), Schedule.spaced(200))
      assert.strictEqual(
        yield* untilAnswered(Nats.make({ client: yield* natsClient(port), bucket: "single" })),
        "granted"
      )
    }))

  it.live("a cluster grants a lock twice only if it is older than 2.9.21", () =>
    Effect.gen(function*() {
      const { servers } = yield* Stores.natsCluster
      const made = onNatsCluster(servers)
      assert.strictEqual(yield* untilAnswered(made), "granted")
      assert.match(yield* brokenOn(made), Stores.isOldNats() ? /used-key: \d of 4 Acquired/ : /^$/)
    }))

  it.live(
    "an old holder does not overwrite the new one after a cluster is restored and loses its leader",
    () =>
      Effect.gen(function*() {
        const { servers } = yield* Stores.natsCluster
        const restore = yield* copied(servers)
        // The test's own client needs the first server.
        const failOver = Effect.gen(function*() {
          const leader = yield* Stores.natsLeader(servers)
          yield* leader.kill
          yield* until(
            "another server leads",
            Effect.map(Stores.natsLeader(servers), (next) => next !== leader),
            whileElecting
          )
          if (leader === servers[0]) yield* leader.start
        })
        yield* forgets(onNatsCluster(servers), servers[0]!.port, Effect.andThen(restore, failOver))
      })
  )
})
