/** Answers that real S3 services give, and the emulators do not. The cost of `list` is checked for Azure Blob too. */
import { assert, describe, it } from "@effect/vitest"
import { Effect, Schedule, Stream } from "effect"
import type { LockBackend } from "effect-lock"
import * as S3 from "effect-lock/layers/S3"
import { threshold } from "../../../../../src/backends/records/spuriousConflicts.ts"
import { type Defaults, operationsWith } from "../../../../support/backends/operations.ts"
import { backendAt, tried } from "../../../../support/backends/storeLocks.ts"
import { awsOptions, azurite, dynalite, minio } from "../../../../support/servers/stores.ts"
import { bucket } from "../../clients/awsAndAzureDoubles.ts"

type Locks = LockBackend["Service"]

const operations = operationsWith({ ttl: "10 minutes", budget: "1 minute" })

/** Takes a lock, and returns the operations of its holder. */
const take = (locks: Locks, ownerId: string, defaults?: Partial<Defaults>) => {
  const { acquire, release, renew } = operations(locks, defaults)
  return Effect.map(acquire(ownerId), ({ handle }) => ({
    renew: renew(ownerId, handle),
    release: release(ownerId, handle)
  }))
}

const keysOf = (locks: Locks, prefix = "") =>
  Effect.map(Stream.runCollect(locks.list!(prefix)), (all) => all.map(({ key }) => key))

describe("the form of the ETag in If-Match", () => {
  const trial = "locks/n-/if-match"
  const service = (matches: (header: string, etag: string) => boolean) =>
    Effect.map(bucket(), (self) => Object.assign(self, { matches, made: backendAt(minio.url(self.port)) }))

  for (const [what, part] of [["a lock", undefined], ["a permit", { permits: 1, limit: 1 }]] as const) {
    it.live(`if the service needs an unquoted ETag, ${what} is renewed, keeps others out, and is passed on`, () =>
      Effect.gen(function*() {
        const { received, made } = yield* service((header, etag) => header === etag)
        const [one, two] = [yield* made, yield* made]
        const first = yield* take(one, "first", { part })
        assert.strictEqual((yield* first.renew)._tag, "Renewed")
        assert.strictEqual((yield* operations(two).tryAcquire("second", { part }))._tag, "Held")
        assert.strictEqual(yield* first.release, "Released")
        const second = yield* take(two, "second", { part })
        assert.strictEqual((yield* first.renew)._tag, "Lost")
        assert.deepStrictEqual(yield* keysOf(one), ["k"])
        received.length = 0
        assert.strictEqual((yield* second.renew)._tag, "Renewed")
        assert.isEmpty(received.filter(({ name }) => name === trial), "each process has one trial")
      }))
  }

  it.live("a service that accepts a quoted ETag gets no trial, although it refuses some writes", () =>
    Effect.gen(function*() {
      const { received, made } = yield* service((header, etag) => header === `"${etag}"`)
      const [one, two] = [Effect.succeed(yield* made), Effect.succeed(yield* made)]
      for (const locks of [one, one, two, one, two]) assert.strictEqual(yield* tried(locks), "granted")
      assert.deepStrictEqual([...new Set(received.map(({ name }) => name))], ["locks/n-/l-k"])
    }))

  it.live("a service that refuses quoted ETags and ignores unquoted ones never gets an unquoted one for a lock", () =>
    Effect.gen(function*() {
      const { received, made } = yield* service((header) => !header.startsWith("\""))
      const first = yield* take(yield* made, "first")
      for (const verb of [first.renew, first.release, first.renew]) {
        assert.match(
          (yield* Effect.flip(Effect.asVoid<unknown, Error, never>(verb))).message,
          /Misconfigured: .*accepts a wrong one/
        )
      }
      assert.isEmpty(received.filter(({ headers, name }) => name !== trial && /^[^"]/.test(headers["if-match"] ?? "")))
    }))

  it.live("a service that accepts neither form causes Misconfigured", () =>
    Effect.gen(function*() {
      const { made } = yield* service(() => false)
      yield* Effect.flatMap(
        take(yield* made, "first"),
        ({ renew }) =>
          Effect.flip(
            Effect.retry(renew, {
              schedule: Schedule.spaced(threshold.millis),
              while: (error) => error.isRetryable,
              times: 2
            })
          )
      ).pipe(
        Effect.map(({ message }) =>
          assert.match(message, /Misconfigured: the store keeps refusing to replace "n-\/l-k"/)
        )
      )
    }))
})

describe("S3", () => {
  it.live("the layer retries at once while another write is in progress, and starts no trial", () =>
    Effect.gen(function*() {
      const self = yield* bucket()
      const first = yield* take(yield* backendAt(minio.url(self.port)), "first")
      let conflicts = 3
      self.refuse = ({ method }) =>
        method === "PUT" && conflicts-- > 0 ? [409, "ConditionalRequestConflict"] : undefined
      assert.strictEqual((yield* first.renew)._tag, "Renewed")
      assert.deepStrictEqual([...self.objects.keys()], ["locks/n-/l-k"])
    }))

  it.live("list works on a directory bucket by folders, and reads only the records with the prefix", () =>
    Effect.gen(function*() {
      const self = yield* bucket()
      self.pageSize = 2
      self.refuse = ({ query }) => /[^/]$/.test(query.get("prefix") ?? "") ? [400, "InvalidRequest"] : undefined
      self.objects.set("locks/n-/clock", { text: "", etag: "1" }).set("locks/other", { text: "", etag: "1" })
      const locks = yield* backendAt(minio.url(self.port))
      for (const key of ["a1", "a2", "b1", "b2", "b3"]) yield* take(locks, "holder", { key })
      assert.deepStrictEqual(yield* keysOf(locks), ["a1", "a2", "b1", "b2", "b3"])
      assert.lengthOf(yield* Stream.runCollect(locks.listAllNamespaces!()), 5)
      self.received.length = 0
      assert.deepStrictEqual(yield* keysOf(locks, "b"), ["b1", "b2", "b3"])
      assert.lengthOf(self.received.filter(({ name }) => name !== ""), 3)
    }))

  it.live("no refusal of a free lock's write is reported as contention", () =>
    Effect.gen(function*() {
      const refusals = [
        [412, "PreconditionFailed"],
        [409, "OperationAborted"],
        [409, "ConditionalRequestConflict"],
        [404, "NoSuchBucket"],
        [404, "NoSuchKey"]
      ] as const
      for (const [status, code] of refusals) {
        const self = yield* bucket()
        self.refuse = ({ method }) => method === "PUT" ? [status, code] : undefined
        const locks = yield* backendAt(minio.url(self.port))
        const { reason } = yield* Effect.flip(operations(locks).tryAcquire("first"))
        assert.oneOf(reason._tag, ["Throttled", "Misconfigured"], code)
      }
    }))

  it.live("the error names an archived object as the cause", () =>
    Effect.gen(function*() {
      const self = yield* bucket()
      self.refuse = () => [403, "InvalidObjectState"]
      assert.match(yield* tried(backendAt(minio.url(self.port))), /Misconfigured: InvalidObjectState .*archive/)
    }))

  it.live("the error names a policy that may demand encryption, and the layer sends the encryption headers", () =>
    Effect.gen(function*() {
      const self = yield* bucket()
      const [header, key] = ["x-amz-server-side-encryption", "arn:aws:kms:us-east-1:1:key/a-b"]
      self.refuse = ({ headers, method }) => method === "PUT" && !headers[header] ? [403, "AccessDenied"] : undefined
      const url = minio.url(self.port)
      assert.match(yield* tried(backendAt(url)), /Unauthorized: .*policy demands encryption, set serverSideEncryption/)
      assert.strictEqual(yield* tried(backendAt(`${url}&serverSideEncryption=aws:kms&kmsKeyId=${key}`)), "granted")
      assert.include(self.received.at(-1)!.headers, { [header]: "aws:kms", [`${header}-aws-kms-key-id`]: key })
      const wrong = S3.make({
        bucket: "abc",
        options: awsOptions(self.port),
        serverSideEncryption: "AES256",
        kmsKeyId: key
      })
      assert.match(yield* tried(wrong), /Misconfigured: kmsKeyId is given; allowed only with/)
    }))

  it.live("the error explains how to write a secret that has a slash", () =>
    Effect.gen(function*() {
      const { port } = yield* bucket()
      for (const store of [minio, dynalite]) {
        assert.match(yield* tried(backendAt(store.url(port).replace("%2F", "/"))), /a \/ in a password %2F/)
      }
    }))
})

for (const [kind, store] of [["s3", minio], ["azure", azurite]] as const) {
  it.live(`on ${store.backend}, list reads the record of every key that was ever used, as documented`, () =>
    Effect.gen(function*() {
      const self = yield* bucket(kind)
      const locks = yield* backendAt(store.url(self.port))
      for (const key of ["a", "b", "c"]) yield* (yield* take(locks, key, { key })).release
      yield* take(locks, "holder", { key: "d" })
      const reads = Effect.map(
        Effect.sync(() => self.received.splice(0)),
        (all) => all.filter(({ name }) => name).length
      )
      yield* reads
      assert.deepStrictEqual([yield* keysOf(locks), yield* reads], [["d"], 4])
      assert.deepStrictEqual([yield* keysOf(locks, "d"), yield* reads], [["d"], 1])
    }))
}
