/** The tests that apply to one store only: its unsafe settings, a client that the user provides, pruning. */
import { assert, it } from "@effect/vitest"
import { Clock, Duration, Effect, Schedule, type Scope, Stream } from "effect"
import { Lock, LockBackend, type LockBackendError } from "effect-lock"
import * as AzureBlob from "effect-lock/layers/AzureBlob"
import * as DynamoDb from "effect-lock/layers/DynamoDb"
import * as MongoDb from "effect-lock/layers/MongoDb"
import * as Nats from "effect-lock/layers/Nats"
import * as S3 from "effect-lock/layers/S3"
import { writeFileSync } from "node:fs"
import { request } from "node:http"
import { folder } from "../../../cli/commandLine.ts"
import { settableClock } from "../../../stress/torture/workerFaults.ts"
import { certificateFor } from "../../../support/servers/certificate.ts"
import { faultProxy } from "../../../support/servers/FaultProxy.ts"
import { freePort, type ServerProcess } from "../../../support/servers/ServerProcess.ts"
import * as Stores from "../../../support/servers/stores.ts"
import { sized } from "../../../support/size.ts"
import { answering, backendAt, type Made, natsClient, onNatsCluster, patient, tried } from "./locks.ts"

type Tests = (port: Effect.Effect<number>) => void

const { promise } = Effect

const owned = <A>(make: () => Promise<A>, close: (client: A) => unknown) =>
  Effect.acquireRelease(promise(make), (client) => promise(async () => close(client)))

const old = { namespace: "pruned", olderThan: "1 day" } as const

const twoDays = 2 * 86_400_000

/**
 * `backdate` makes the store report that the lock "old" was written two days ago. Only then is it pruned, and only it.
 */
const prunes = Effect.fnUntraced(
  function*(made: Made, prune: Effect.Effect<number, LockBackendError>, backdate: (name: string) => unknown) {
    const { clock, set } = settableClock(yield* Clock.Clock)
    set(-twoDays)
    assert.strictEqual(yield* Effect.provideService(tried(made, "old"), Clock.Clock, clock), "granted")
    assert.strictEqual(yield* tried(made, "new"), "granted")
    assert.strictEqual(yield* prune, 0)
    yield* promise(async () => backdate("n-pruned/l-old"))
    assert.deepStrictEqual([yield* prune, yield* prune], [1, 0])
  }
)

const whole = sized<typeof it.live | (() => void)>({ whole: it.live, sample: () => {} })

const eventually = <A>(ask: () => Promise<A>) => Effect.retry(Effect.tryPromise(ask), Schedule.spaced(500))

const hostsOf = (servers: ReadonlyArray<ServerProcess>) => servers.map(({ port }) => `127.0.0.1:${port}`)

/** A lock that is taken before a failover is held after it, and its holder can release it. */
const outlives = Effect.fnUntraced(function*(failover: Effect.Effect<void>, made: Made) {
  const answer = Effect.repeat(tried(made), {
    schedule: Schedule.spaced(500),
    while: (said) => /Unreachable|TimedOut|Throttled/.test(said)
  })
  const held = Lock.guard(Effect.andThen(failover, answer), "k", patient)
  assert.match(yield* Effect.provideServiceEffect(held, LockBackend, made), /is held by/)
  assert.strictEqual(yield* answer, "granted")
})

const minio: Tests = (port) => {
  const connect = (more: object = {}) =>
    Effect.flatMap(port, (port) =>
      owned(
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
      const [one, two, ttl] = [yield* made, yield* made, Duration.minutes(5)]
      for (const key of ["renewed-first", "taken-first"]) {
        const claim = { key, ownerId: "one", ttl, budget: Duration.minutes(1), metadata: {}, willWait: false }
        const grant = yield* one.tryAcquire(claim)
        assert(grant._tag === "Acquired")
        yield* promise(() => client.deleteObject({ Bucket: "my-locks", Key: `n-deleted/l-${key}` }))
        const renew = Effect.map(one.renew({ ...claim, handle: grant.handle }), ({ _tag }) => _tag)
        const take = Effect.map(two.tryAcquire({ ...claim, ownerId: "two" }), ({ _tag }) => _tag)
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
}

const dynalite: Tests = (port) => {
  it.live("the layer refuses a missing table, and one with another key", () =>
    Effect.gen(function*() {
      const at = yield* port
      const locks = Effect.succeed(yield* DynamoDb.make({ table: "other", options: Stores.awsOptions(at) }))
      assert.match(yield* tried(locks), /Misconfigured: .*create the table "other"/)
      yield* promise(() => Stores.createTable(at, "other", "id"))
      assert.match(yield* tried(locks), /Misconfigured: the table has the wrong key/)
    }))

  it.live("prune removes an old record, and the layer sends only the actions that its page lists", () =>
    Effect.gen(function*() {
      const options = Stores.awsOptions(yield* port)
      const client = yield* owned(
        async () => new (await import("@aws-sdk/client-dynamodb")).DynamoDB(options),
        (client) => client.destroy()
      )
      const sent = new Map<string, object>()
      client.middlewareStack.add((next, { commandName }) => (args) => {
        const action = `dynamodb:${commandName?.replace("Command", "")}`
        if (!sent.has(action)) sent.set(action, args.input)
        return next(args)
      })
      const where = { client, table: "locks", namespace: old.namespace }
      yield* prunes(DynamoDb.make(where), DynamoDb.prune({ ...where, ...old }), async (name) => {
        const { Item } = await client.getItem({ TableName: "locks", Key: { name: { S: name } } })
        await client.putItem({ TableName: "locks", Item: { ...Item, at: { S: String(Date.now() - twoDays) } } })
      })
      assert.sameMembers([...sent.keys()], Stores.rightsOf("dynamodb").Statement[0].Action)
      assert.include(sent.get("dynamodb:GetItem"), { ConsistentRead: true })
    }))
}

const mongodb: Tests = (port) => {
  const connect = Effect.flatMap(port, (port) =>
    owned(async () => {
      const careless = "&w=0&readPreference=secondary&readConcernLevel=available"
      const { MongoClient } = await import("mongodb")
      // With it, some drivers drop the write concern of a collection.
      const timeout = "timeoutMS" in MongoClient.prototype ? "&timeoutMS=60000" : ""
      return new MongoClient(Stores.mongoAdmin(port) + careless + timeout, { monitorCommands: true })
    }, (client) => client.close()))

  it.live("the layer uses the primary and a majority whatever the client's settings, and does not change the client", () =>
    Effect.gen(function*() {
      const client = yield* connect
      const sent = new Map<string, Record<string, Record<string, unknown>>>()
      client.on("commandStarted", ({ command, commandName }) => sent.set(commandName, command))
      client.on("topologyClosed", () => sent.clear())
      assert.strictEqual(yield* tried(MongoDb.make({ client, database: "app" })), "granted")
      assert.include(sent.get("update")?.["writeConcern"], { w: "majority", j: true })
      assert.include(sent.get("find")?.["readConcern"], { level: "majority" })
      for (const command of ["update", "find"]) assert.property(sent.get(command), "maxTimeMS")
      assert.match(String(sent.get("find")?.["$readPreference"]?.["mode"] ?? "primary"), /^primary/)
      assert.strictEqual(client.listenerCount("serverHeartbeatFailed"), 0)
    }))

  it.live("the layer refuses a collection that is capped, ignores case, or is forbidden", () =>
    Effect.gen(function*() {
      const client = yield* connect
      const unfit = { capped: { capped: true, size: 4096 }, collation: { collation: { locale: "en", strength: 1 } } }
      for (const [collection, options] of Object.entries(unfit)) {
        yield* promise(() => client.db("app").createCollection(collection, { ...options, writeConcern: { w: 1 } }))
        assert.include(yield* tried(MongoDb.make({ client, database: "app", collection })), `the option ${collection}`)
      }
      assert.match(yield* tried(backendAt(`${Stores.mongodb.url(yield* port)}&collection=other`)), /Unauthorized/)
    }))

  it.live("a write does not count if a validator refuses it or its write concern fails", () =>
    Effect.gen(function*() {
      const client = yield* connect
      const options = { validator: { other: { $exists: true } }, writeConcern: { w: 1 } }
      yield* promise(() => client.db("app").createCollection("validated", options))
      assert.match(yield* tried(MongoDb.make({ client, database: "app", collection: "validated" })), /Misconfigured/)

      const data = { failCommands: ["update"], writeConcernError: { code: 64, errmsg: "no majority" } }
      yield* promise(() => client.db("admin").command({ configureFailPoint: "failCommand", mode: { times: 1 }, data }))
      const sent: Array<string> = []
      client.on("commandStarted", ({ commandName }) => sent.push(commandName))
      const locks = yield* MongoDb.make({ client, database: "app", namespace: "unconfirmed" })
      const [ttl, budget] = [Duration.minutes(5), Duration.minutes(1)]
      yield* Effect.exit(locks.tryAcquire({ key: "k", ownerId: "a", ttl, budget, metadata: {}, willWait: false }))
      // The write counts only once a read has found it on a majority.
      assert.deepStrictEqual(sent.slice(-2), ["update", "find"])
    }))

  it.live("the error names a database that differs only in case, and a unique index that locks can't satisfy", () =>
    Effect.gen(function*() {
      const [client, writeConcern] = [yield* connect, { w: 1 }]
      const indexed = client.db("app").collection("indexed", { writeConcern })
      yield* promise(() => indexed.createIndex({ email: 1 }, { unique: true }).then(() => indexed.insertOne({})))
      assert.match(
        yield* tried(MongoDb.make({ client, database: "app", collection: "indexed" })),
        /Misconfigured: .*code 11000.*the collection has a unique index/
      )
      assert.match(yield* tried(MongoDb.make({ client, database: "App" })), /Misconfigured: .*differs only in case/)
    }))

  it.live("the layer accepts the driver's options in a URL, in any case, and keeps the locks in the same place", () =>
    Effect.gen(function*() {
      const url = Stores.mongodb.url(yield* port)
      const more =
        "&retrywrites=false&MAXPOOLSIZE=7&appName=a+b&w=0&journal=false&connectTimeoutMS=1m&socketTimeoutMS=0"
        + "&readPreference=secondary&readPreferenceTags=a:b&readPreferenceTags=&maxStalenessSeconds=90"
      const locks = yield* backendAt(url + more)
      assert.strictEqual(locks.connections, 7)
      const held = Lock.guard(tried(MongoDb.make({ url }), "as-given"), "as-given", patient)
      assert.match(yield* Effect.provideService(held, LockBackend, locks), /is held by/)
    }))

  whole(
    "the error gives the reason when a server that was reachable becomes unreachable",
    () =>
      Effect.gen(function*() {
        const proxy = yield* faultProxy(yield* port)
        const locks = Effect.succeed(yield* backendAt(Stores.mongodb.url(proxy.port)))
        assert.strictEqual(yield* tried(locks, "reached"), "granted")
        yield* proxy.refuse
        const said = yield* Effect.replicateEffect(tried(locks, "reached", 6000), 3)
        assert.match(said.at(-1)!, /Unreachable: ECONNREFUSED/)
      })
  )

  whole("a holder keeps its lock when the primary of three members is killed", () =>
    Effect.gen(function*() {
      const servers = yield* Effect.replicateEffect(Stores.mongoServer(), 3)
      const hosts = hostsOf(servers)
      const replSetInitiate = { _id: "locks", members: hosts.map((host, _id) => ({ _id, host })) }
      yield* promise(() => Stores.mongoCommand(Stores.mongoLocal(servers[0]!.port), "admin", { replSetInitiate }))
      const url = `mongodb://${hosts.join()}/app?replicaSet=locks`
      const { primary } = yield* eventually(() => Stores.mongoCommand(url, "admin", { hello: 1 }))
      yield* outlives(servers[hosts.indexOf(primary)]!.kill, backendAt(url))
    }))

  it.live("prune removes only the old record", () =>
    Effect.gen(function*() {
      const where = { url: Stores.mongodb.url(yield* port), namespace: old.namespace }
      const documents = (yield* connect).db("app").collection<{ _id: string; at: number }>("effect_lock")
      const backdate = (_id: string) =>
        documents.updateOne({ _id }, { $inc: { at: -twoDays } }, { writeConcern: { w: "majority" } })
      yield* prunes(MongoDb.make(where), MongoDb.prune({ ...where, ...old }), backdate)
    }))
}

const nats: Tests = (port) => {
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
        const said = yield* Effect.replicateEffect(
          tried(Nats.make({ client: other, bucket: "locks" }), "k".repeat(100)),
          2
        )
        assert.match(said[1]!, words)
      }
    }))

  it.live("on a leaf node, the error names the server's domain, and the option domain reaches the hub's locks", () =>
    Effect.gen(function*() {
      const listen = `127.0.0.1:${yield* freePort}`
      const hub = yield* Stores.natsServer({ jetstream: { domain: "hub" }, leafnodes: { listen } })
      yield* eventually(() => Stores.natsBucket(hub.port, "locks"))
      const remotes = [{ url: `nats://admin:admin@${listen}` }]
      const rights = JSON.stringify(Stores.rightsOf("nats")).replaceAll("$JS.API.", "$JS.hub.API.")
      const permissions = JSON.parse(rights.replace("$KV.", "$JS.hub.API.$KV."))
      const users = [{ user: "admin", password: "admin" }, { user: Stores.user, password: Stores.secret, permissions }]
      const leaf = yield* Stores.natsServer({
        ...{ jetstream: { domain: "edge" }, leafnodes: { remotes } },
        authorization: { users }
      })
      const said = yield* tried(Nats.make({ bucket: "locks", options: Stores.natsAdmin(leaf.port) }))
      assert.match(said, /Misconfigured: there is no such bucket in the JetStream domain "edge".*option domain/)

      const far = yield* backendAt(`${Stores.nats.url(leaf.port)}?domain=hub`)
      const budget = Duration.minutes(1)
      yield* Effect.retry(far.inspect({ key: "k", budget }), Schedule.spaced(200))
      const near = tried(backendAt(Stores.nats.url(hub.port)))
      const seen = Effect.zip(near, Stream.runCollect(far.list!("")))
      const [refusal, listed] = yield* Effect.provideService(Lock.guard(seen, "k", patient), LockBackend, far)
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
      const locks = yield* Nats.make({ client, bucket: "locks", namespace: "counted" })
      const claim = { key: "k", ttl: Duration.minutes(5), budget: Duration.minutes(1), metadata: {}, willWait: false }
      const grant = yield* locks.tryAcquire({ ...claim, ownerId: "a" })
      assert(grant._tag === "Acquired")
      sent.length = 0
      yield* locks.renew({ ...claim, ownerId: "a", handle: grant.handle })
      assert.deepStrictEqual(sent.splice(0), ["read", "write"])
      yield* locks.tryAcquire({ ...claim, ownerId: "b" })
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
        Effect.repeat(promise(() => kv.status()), {
          schedule: Schedule.spaced(20),
          until: ({ streamInfo }) => streamInfo.state.consumer_count === count
        })
      const locked = <A, E>(self: Effect.Effect<A, E, Scope.Scope>) =>
        Effect.provideServiceEffect(
          Lock.guard(self, "k", patient),
          LockBackend,
          Nats.make({ client, bucket: "watched" })
        )
      yield* locked(Effect.raceFirst(Lock.detached(locked(Effect.die("granted twice"))), consumers(1)))
      yield* consumers(0)
    }), 120_000)

  whole("a holder keeps its lock when the leader of three servers is killed", () =>
    Effect.gen(function*() {
      const { servers } = yield* Stores.natsCluster
      yield* outlives((yield* Stores.natsLeader(servers)).kill, onNatsCluster(servers))
    }))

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

const azurite: Tests = (port) => {
  it.live("the layer refuses a missing container, and does not treat a blob lease as contention", () =>
    Effect.gen(function*() {
      const { BlobServiceClient } = yield* promise(() => import("@azure/storage-blob"))
      const client = BlobServiceClient.fromConnectionString(Stores.azureAdmin(yield* port))
      assert.match(yield* tried(AzureBlob.make({ client, container: "none" })), /create the container "none"/)
      const made = AzureBlob.make({ client, container: "locks", namespace: "leased" })
      assert.strictEqual(yield* tried(made), "granted")
      const blob = client.getContainerClient("locks").getBlobClient("n-leased/l-k")
      yield* promise(() => blob.getBlobLeaseClient().acquireLease(-1))
      assert.match(yield* tried(made), /Misconfigured: LeaseIdMissing/)
    }))

  it.live("prune removes only the old record", () =>
    Effect.gen(function*() {
      const target = { host: "127.0.0.1", port: yield* port, agent: false }
      const backdated: Array<string> = []
      const proxy = yield* answering((response, { headers, method, url: path = "" }, body) =>
        request({ ...target, headers, method, path }, (answer) => {
          if (backdated.some((name) => path.endsWith(name))) {
            answer.headers["last-modified"] = new Date(Date.now() - twoDays).toUTCString()
          }
          answer.pipe(response.writeHead(answer.statusCode!, answer.headers))
        }).end(body)
      )
      const where = { connectionString: Stores.azureAdmin(proxy), container: "locks", namespace: old.namespace }
      yield* prunes(AzureBlob.make(where), AzureBlob.prune({ ...where, ...old }), (name) => backdated.push(name))
    }))
}

export const storeSpecificTests: Readonly<Record<string, Tests>> = { minio, dynalite, mongodb, nats, azurite }
