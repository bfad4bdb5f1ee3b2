/** The tests that apply only to NATS on its server. `allStores.integration.test.ts` runs them. */
import { assert, it } from "@effect/vitest"
import { Duration, Effect, Schedule, type Scope, Stream } from "effect"
import { Lock, LockBackend } from "effect-lock"
import * as Nats from "effect-lock/layers/Nats"
import { writeFileSync } from "node:fs"
import { operationsWith } from "../../../../support/backends/operations.ts"
import { backendAt, natsClient, patient, tried } from "../../../../support/backends/storeLocks.ts"
import { folder } from "../../../../support/commandLine.ts"
import { certificateFor } from "../../../../support/servers/certificate.ts"
import { freePort } from "../../../../support/servers/ServerProcess.ts"
import * as Stores from "../../../../support/servers/stores.ts"
import { until } from "../../../../support/until.ts"
import { type Tests, untilItSucceeds } from "../../clients/serverTests.ts"

const { promise } = Effect

export const natsTests: Tests = (port) => {
  const connect = Effect.gen(function*() {
    const client = yield* natsClient(yield* port)
    return { client, buckets: new (yield* promise(() => import("@nats-io/kv"))).Kvm(client as never) }
  })

  it.live("the layer refuses a bucket that is missing, forbidden, or can lose locks", () =>
    Effect.gen(function*() {
      const { client } = yield* connect
      assert.match(yield* tried(Nats.make({ client, bucket: "none" })), /Misconfigured: .*nats kv add none/)
      assert.match(yield* tried(backendAt(`${Stores.nats.url(yield* port)}2`)), /Unauthorized: PermissionViolation/)
      const unfit = {
        TTL: { max_age: 1e12 },
        storage: { storage: "memory" },
        mirror: { mirror: { name: "KV_TTL" } },
        discard: { discard: "old", max_msgs: 10 }
      }
      for (const [bucket, config] of Object.entries(unfit)) {
        const name = `KV_${bucket}`
        yield* promise(() =>
          client.request(`$JS.API.STREAM.CREATE.${name}`, JSON.stringify({ name, ...config }), { timeout: 60_000 })
        )
        assert.match(yield* tried(Nats.make({ client, bucket })), new RegExp(`can lose locks: .*${bucket}`))
      }
    }))

  it.live("the error names a login in servers, which the driver ignores, without showing it", () =>
    Effect.gen(function*() {
      const address = `127.0.0.1:${yield* port}`
      const saidOf = (options: Nats.Options["options"]) => tried(Nats.make({ bucket: "locks", options }))
      const withLogin = `nats://app:s3cr3t@${address}`
      for (const servers of [withLogin, [`nats://s3cr3t@${address}`]]) {
        assert.match(yield* saidOf({ servers }), /Misconfigured: .*the driver ignores the one in servers/)
      }
      assert.match(yield* saidOf({ servers: address }), /Unauthorized/)
      assert.match(yield* saidOf({ servers: withLogin, user: "app", pass: "wrong" }), /Unauthorized/)
    }))

  it.live("the error reports a full bucket, a full server and a sealed bucket", () =>
    Effect.gen(function*() {
      const { buckets, client } = yield* connect
      yield* promise(() => buckets.create("small", { max_bytes: 100 }))
      assert.match(yield* tried(Nats.make({ client, bucket: "small" })), /Misconfigured: the bucket is full: raise/)

      const { streamInfo: { config } } = yield* promise(() => buckets.create("sealed").then((kv) => kv.status()))
      const sealed = JSON.stringify({ ...config, sealed: true })
      yield* promise(() => client.request("$JS.API.STREAM.UPDATE.KV_sealed", sealed, { timeout: 60_000 }))
      assert.match(yield* tried(Nats.make({ client, bucket: "sealed" })), /Misconfigured: the bucket is sealed/)

      const limits = [
        [{ jetstream: { max_file_store: 200 } }, /Misconfigured: .* JetStream storage is full/],
        [{ max_payload: 250 }, /Misconfigured: the server's max_payload is too small/]
      ] as const
      for (const [settings, words] of limits) {
        const other = yield* natsClient((yield* Stores.natsServer(settings)).port)
        const stream = JSON.stringify({ name: "KV_locks", subjects: ["$KV.locks.>"] })
        yield* promise(() => other.request("$JS.API.STREAM.CREATE.KV_locks", stream, { timeout: 60_000 }))
        // The write that passes a limit is still accepted.
        const outcome = yield* Effect.replicateEffect(
          tried(Nats.make({ client: other, bucket: "locks" }), "k".repeat(100)),
          2
        )
        assert.match(outcome[1]!, words)
      }
    }))

  it.live("on a leaf node, the error names the server's domain, and the option domain reaches the hub's locks", () =>
    Effect.gen(function*() {
      const listen = `127.0.0.1:${yield* freePort}`
      const hub = yield* Stores.natsServer({ jetstream: { domain: "hub" }, leafnodes: { listen } })
      yield* untilItSucceeds(() => Stores.natsBucket(hub.port, "locks"))
      const remotes = [{ url: `nats://admin:admin@${listen}` }]
      const rights = JSON.stringify(Stores.rightsOf("nats")).replaceAll("$JS.API.", "$JS.hub.API.")
      const permissions = JSON.parse(rights.replace("$KV.", "$JS.hub.API.$KV."))
      const users = [{ user: "admin", password: "admin" }, { user: Stores.user, password: Stores.secret, permissions }]
      const leaf = yield* Stores.natsServer({
        jetstream: { domain: "edge" },
        leafnodes: { remotes },
        authorization: { users }
      })
      const outcome = yield* tried(Nats.make({ bucket: "locks", options: Stores.natsAdmin(leaf.port) }))
      assert.match(outcome, /Misconfigured: there is no such bucket in the JetStream domain "edge".*option domain/)

      const far = yield* backendAt(`${Stores.nats.url(leaf.port)}?domain=hub`)
      const budget = Duration.minutes(1)
      yield* Effect.retry(far.inspect({ key: "k", budget }), Schedule.spaced(200))
      const near = tried(backendAt(Stores.nats.url(hub.port)))
      const attemptAndList = Effect.zip(near, Stream.runCollect(far.list!("")))
      const [refusal, listed] = yield* Effect.provideService(Lock.guard(attemptAndList, "k", patient), LockBackend, far)
      assert.match(refusal, /is held by/)
      assert.lengthOf(listed, 1)
      yield* far.awaitTurn!({ key: "k", ownerId: "waiter" })
    }))

  it.live("list and awaitTurn work if the driver's iterators have no field _data", () =>
    Effect.gen(function*() {
      const { Bucket } = yield* promise(() => import("@nats-io/kv"))
      const iterators: Array<{ readonly iterClosed: Promise<unknown> }> = []
      for (const method of ["keys", "watch"] as const) {
        const real: (...args: Array<never>) => Promise<object> = Bucket.prototype[method]
        async function without(this: unknown, ...args: Array<never>) {
          const items = Object(await real.apply(this, args))
          assert.isTrue("_data" in items && delete items._data)
          iterators.push(items)
          return items
        }
        yield* Effect.acquireRelease(
          Effect.sync(() => Object.assign(Bucket.prototype, { [method]: without })),
          () => Effect.sync(() => Object.assign(Bucket.prototype, { [method]: real }))
        )
      }
      const locks = yield* backendAt(Stores.nats.url(yield* port), "undocumented")
      const held = Lock.guard(Stream.runCollect(locks.list!("")), "k", patient)
      assert.lengthOf(yield* Effect.provideService(held, LockBackend, locks), 1)
      yield* locks.awaitTurn!({ key: "k", ownerId: "waiter" })
      assert.lengthOf(yield* promise(() => Promise.all(iterators.map(({ iterClosed }) => iterClosed))), 2)
    }))

  it.live("a renewal and a refusal send the requests that the page lists", () =>
    Effect.gen(function*() {
      const { client } = yield* connect
      const [request, sent] = [client.request.bind(client), [] as Array<string>]
      client.request = (subject, data, options) => {
        const isOfClock = (subject + Buffer.from(data ?? "").toString()).includes("effect-lock-clock")
        if (!isOfClock) sent.push(subject.startsWith("$KV.") ? "write" : "read")
        return request(subject, data, options)
      }
      const backend = yield* Nats.make({ client, bucket: "locks", namespace: "counted" })
      const locks = operationsWith({ ttl: "5 minutes", budget: "1 minute" })(backend)
      const { handle } = yield* locks.acquire("a")
      sent.length = 0
      yield* locks.renew("a", handle)
      assert.deepStrictEqual(sent.splice(0), ["read", "write"])
      yield* locks.tryAcquire("b")
      assert.deepStrictEqual(sent, ["read", "read"])
    }))

  it.live("a caller gets a lock whose key was deleted or purged", () =>
    Effect.gen(function*() {
      const { buckets, client } = yield* connect
      const kv = yield* promise(() => buckets.open("locks"))
      const made = Nats.make({ client, bucket: "locks", namespace: "deleted" })
      for (const verb of ["delete", "purge"] as const) {
        yield* Effect.gen(function*() {
          assert.match(yield* tried(made), /is held by/)
          yield* promise(() => kv[verb]("n-deleted/l-k"))
          assert.strictEqual(yield* tried(made), "granted")
        }).pipe(
          Lock.guard("k", patient),
          Effect.provideServiceEffect(LockBackend, made),
          Effect.catchTag("LockLost", () => Effect.void)
        )
      }
    }))

  it.live("the layer deletes the consumer of a caller that stops waiting", () =>
    Effect.gen(function*() {
      const { buckets, client } = yield* connect
      const kv = yield* promise(() => buckets.create("watched"))
      const consumers = (count: number) =>
        until(
          `${count} consumers`,
          promise(() => kv.status()),
          ({ streamInfo }) => streamInfo.state.consumer_count === count
        )
      const locked = <A, E>(self: Effect.Effect<A, E, Scope.Scope>) =>
        Effect.provideServiceEffect(
          Lock.guard(self, "k", patient),
          LockBackend,
          Nats.make({ client, bucket: "watched" })
        )
      yield* locked(Effect.raceFirst(Lock.detached(locked(Effect.die("granted twice"))), consumers(1)))
      yield* consumers(0)
    }), 120_000)

  it.live("the layer requires TLS for a nats+tls URL, and logs in with a token", () =>
    Effect.gen(function*() {
      const plain = Stores.nats.url(yield* port).replace("nats:", "nats+tls:")
      assert.match(yield* tried(backendAt(plain)), /TLS/)
      // Older drivers check the certificate of an IP address against "localhost".
      const [{ cert, key }, at] = [yield* certificateFor("IP:127.0.0.1,DNS:localhost"), yield* folder]
      writeFileSync(`${at}/cert`, cert)
      writeFileSync(`${at}/key`, key)
      const tls = { cert_file: `${at}/cert`, key_file: `${at}/key`, timeout: 60 }
      const server = yield* Stores.natsServer({ tls, authorization: { token: "s3cr3t" } })
      const url = `nats+tls://127.0.0.1:${server.port}/locks?token=s3cr3t`
      assert.match(yield* tried(backendAt(url)), /its certificate is not trusted/)
      assert.match(yield* tried(backendAt(`${url}&ca=${at}/cert`)), /there is no such bucket/)
    }))
}
