/** The tests that apply only to S3 on MinIO. */
import { assert, it } from "@effect/vitest"
import { Effect } from "effect"
import * as S3 from "effect-lock/layers/S3"
import { operationsWith } from "../../../../support/backends/operations.ts"
import { tried } from "../../../../support/backends/storeLocks.ts"
import { describeStore } from "../../../../support/servers/describeStore.ts"
import { oncePerFile } from "../../../../support/servers/oncePerFile.ts"
import * as Stores from "../../../../support/servers/stores.ts"
import { scopedClient } from "../../clients/serverTests.ts"

const { promise } = Effect
const operations = operationsWith({ ttl: "5 minutes", budget: "1 minute" })

describeStore(Stores.minio, () => {
  const port = Effect.map(oncePerFile(Stores.minio.start), ({ port }) => port)

  const connect = (more: object = {}) =>
    Effect.flatMap(port, (port) =>
      scopedClient(
        async () => new (await import("@aws-sdk/client-s3")).S3({ ...Stores.awsOptions(port), ...more }),
        (client) => client.destroy()
      ))

  it.live("the layer refuses a missing bucket, and one whose objects expire unless acceptExpiration is set", () =>
    Effect.gen(function*() {
      const [client, bucket] = [yield* connect(), "expiring"]
      const middleware = client.middlewareStack.identify()
      assert.match(yield* tried(S3.make({ client, bucket })), /Misconfigured: NoSuchBucket .*create the bucket/)
      yield* promise(() => client.createBucket({ Bucket: bucket }))
      const Rules = [{ ID: "all", Status: "Enabled", Filter: { Prefix: "" }, Expiration: { Days: 30 } } as const]
      yield* promise(() =>
        client.putBucketLifecycleConfiguration({ Bucket: bucket, LifecycleConfiguration: { Rules } })
      )
      assert.strictEqual(yield* tried(S3.make({ client, bucket, acceptExpiration: true }), "known"), "granted")
      for (const key of ["known", "new"]) {
        assert.match(yield* tried(S3.make({ client, bucket }), key), /Misconfigured: a lifecycle rule/)
      }
      assert.deepStrictEqual(client.middlewareStack.identify(), middleware)
    }))

  it.live("a lock has one holder after its object was deleted, also if the holder creates it again", () =>
    Effect.gen(function*() {
      const client = yield* connect()
      const made = S3.make({ client, bucket: "my-locks", namespace: "deleted" })
      const [one, two] = [operations(yield* made), operations(yield* made)]
      for (const key of ["renewed-first", "taken-first"]) {
        const { handle } = yield* one.acquire("one", { key })
        yield* promise(() => client.deleteObject({ Bucket: "my-locks", Key: `n-deleted/l-${key}` }))
        const renew = Effect.map(one.renew("one", handle, { key }), ({ _tag }) => _tag)
        const take = two.attemptOutcome("two", { key })
        const answers = yield* Effect.all(key === "renewed-first" ? [renew, take] : [take, renew])
        assert.include(["Renewed,Held", "Lost,Acquired", "Acquired,Lost"], answers.join())
      }
    }))

  it.live("the layer needs only the rights that its page lists", () =>
    Effect.gen(function*() {
      const [admin, client] = [
        yield* connect(),
        yield* connect({ signer: { sign: async (request: unknown) => request } })
      ]
      const { Statement, Version } = Stores.rightsOf("s3")
      const policy = { Version, Statement: Statement.map((rule: object) => ({ ...rule, Principal: "*" })) }
      yield* promise(() => admin.putBucketPolicy({ Bucket: "my-locks", Policy: JSON.stringify(policy) }))
      assert.strictEqual(yield* tried(S3.make({ client, bucket: "my-locks", objectPrefix: "locks/" })), "granted")
      assert.match(yield* tried(S3.make({ client, bucket: "my-locks" })), /Unauthorized: AccessDenied/)
    }))
})
