/** S3 and NATS servers with weak conditional writes: they check first and write later, or reuse a version. */
import { assert, describe, it } from "@effect/vitest"
import { Duration, Effect, Schedule, type Scope, Stream } from "effect"
import type { LockBackend } from "effect-lock"
import * as Nats from "effect-lock/layers/Nats"
import * as S3 from "effect-lock/layers/S3"
import { BackendLaws } from "effect-lock/testing"
import { execFileSync } from "node:child_process"
import { cpSync, renameSync, rmSync } from "node:fs"
import * as Replicas from "../../../../src/backends/nats/replicas.ts"
import * as Requests from "../../../../src/backends/records/clients/requests.ts"
import type { Part } from "../../../../src/internal/contract/parts.ts"
import { operationsWith } from "../../../support/backends/operations.ts"
import {
  answering,
  backendAt,
  type Made,
  natsClient,
  onNatsCluster,
  reported,
  rewriteStreamInfo,
  tried
} from "../../../support/backends/storeLocks.ts"
import { run } from "../../../support/commandLine.ts"
import { pathOf, type ServerProcess } from "../../../support/servers/ServerProcess.ts"
import * as Stores from "../../../support/servers/stores.ts"
import { sized } from "../../../support/size.ts"
import { until } from "../../../support/until.ts"
import { untilAnswered, whileElecting } from "./serverTests.ts"

const { minio, nats, presentStores, seaweedfs } = Stores
const { promise } = Effect

const isWhole = sized({ whole: true, sample: false })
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

// -----------------------------------------------------------------------------
// servers that check first and write later
// -----------------------------------------------------------------------------

describe("SeaweedFS", () => {
  /** Keeps one object, enforces conditions, and sends `state.server` as its name. */
  const service = Effect.gen(function*() {
    const state = { server: "", text: "", writes: 0 }
    const port = yield* answering((response, { headers, method }, body) => {
      response.setHeader("server", state.server)
      const fail = (status: number, code: string) =>
        response.writeHead(status, { "content-type": "application/xml" }).end(`<Error><Code>${code}</Code></Error>`)
      if (method === "GET") {
        return state.writes === 0 ? fail(404, "NoSuchKey") : response.setHeader("etag", state.writes).end(state.text)
      }
      if ((headers["if-match"] ?? "0") !== `${state.writes}`) return fail(412, "PreconditionFailed")
      state.text = body
      return response.setHeader("etag", ++state.writes).end()
    })
    return { state, made: backendAt(minio.url(port)) }
  })
  const refusal = /Misconfigured: SeaweedFS \d\.\d\d can grant a lock twice: use SeaweedFS 4\.18 or newer/

  it.live("the layer refuses SeaweedFS before 4.18 before it writes anything, and accepts other servers", () =>
    Effect.gen(function*() {
      const { made, state } = yield* service
      // For a new key, then for a used one.
      const pairs = [["30GB 3.97", "30GB 4.18"], ["30GB 4.09", "30GB 4.100"], ["8000GB 4.17", "S3"]]
      for (const [old, good] of pairs) {
        const { writes } = Object.assign(state, { server: `SeaweedFS ${old}` })
        assert.match(yield* tried(made), refusal)
        assert.strictEqual(state.writes, writes)
        state.server = `SeaweedFS ${good}`
        assert.strictEqual(yield* tried(made), "granted")
      }
    }))

  it.live("the layer refuses SeaweedFS before 4.18 also when a grant needs no read", () =>
    Effect.gen(function*() {
      const { made, state } = yield* service
      const same = Effect.succeed(yield* made)
      assert.strictEqual(yield* tried(same), "granted")
      state.server = "SeaweedFS 30GB 4.09"
      assert.match(yield* tried(same), refusal)
    }))

  // To run this, name an old build: EFFECT_LOCK_WEED=/opt/seaweedfs-4.09/bin/weed
  const isOld = () =>
    Number(/ (\d+\.\d+)/.exec(String(execFileSync(pathOf("weed"), ["version"], { stdio: "pipe" })))?.[1]) < 4.18
  if (isWhole && presentStores.includes(seaweedfs) && isOld()) {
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
})

if (isWhole && presentStores.includes(minio)) {
  it.live(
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

describe("the check of a NATS bucket's replicas", () => {
  const bucket = (more: object = {}): Replicas.Bucket => ({
    config: { num_replicas: 3 },
    cluster: { name: "c", leader: "s0", replicas: [{ name: "s1" }, { name: "s2" }] },
    ...more
  })
  const server = (server_name: string, version: string, cluster = "c") => ({ server_name, version, cluster })
  const since210 = { ts: "2026-01-01T00:00:00Z" }

  /** A check whose leader accepts so many writes in each round of a trial, and then one. */
  const checkWith = (...accepted: Array<number | Error>) => {
    const state = { rounds: 0, writesToAccept: 0 }
    const entries: Replicas.Entries = {
      put: async () => {
        const next = accepted[state.rounds++] ?? 1
        if (next instanceof Error) throw next
        return state.writesToAccept = next
      },
      update: () => state.writesToAccept-- > 0 ? Promise.resolve() : Promise.reject(new Error("wrong last sequence"))
    }
    const real = Replicas.check("locks", entries, Requests.sender(Requests.unreachable))
    const check = (...args: Parameters<Replicas.Check>) =>
      Effect.runPromise(Effect.match(real(...args), {
        onSuccess: () => undefined,
        onFailure: ({ _tag, detail }) => /, and (.*) can then/.exec(detail)?.[1] ?? _tag
      }))
    return { check, state }
  }

  it("the check assesses a server that has a replica by its version, without a write", async () => {
    const { check, state } = checkWith()
    for (const version of ["2.8.4", "2.9.0", "2.9.3", "2.9.10", "2.9.20"]) {
      assert.strictEqual(await check(server("s0", version), bucket()), `NATS ${version}`)
      assert.strictEqual(await check(server("s2", version), bucket(since210)), `NATS ${version}`)
      assert.isUndefined(await check(server("s0", version), bucket({ config: { num_replicas: 1 } })))
      assert.isUndefined(await check(server("s9", version), bucket(since210)))
      assert.isUndefined(await check(server("s0", version, "leaf"), bucket(since210)))
    }
    for (const version of ["2.9.21", "2.9.25", "2.10.0", "2.11.1-RC.1", "3.0.0", ""]) {
      assert.isUndefined(await check(server("s0", version), bucket()))
    }
    assert.strictEqual(state.rounds, 0)
  })

  it("the check runs one trial for each other leader before 2.10", async () => {
    const { check, state } = checkWith(1, 1, 1, 0, 0, 0, 1, 2)
    const next = bucket({ cluster: { name: "c", leader: "s2" } })
    const thrice = (bucket: Replicas.Bucket) => Promise.all([1, 2, 3].map(() => check(server("s1", "2.11.0"), bucket)))
    assert.deepStrictEqual([await thrice(bucket()), state.rounds], [[undefined, undefined, undefined], 3])
    assert.deepStrictEqual(await thrice(next), ["its leader", "its leader", "its leader"])
    assert.deepStrictEqual([await check(undefined, next), state.rounds], ["its leader", 8])
  })

  it("the check repeats a trial that had no answer or no result", async () => {
    const { check } = checkWith(new Error("timeout"), 1, 1, ...Array<number>(8).fill(0), 2)
    assert.strictEqual(await check(undefined, bucket()), "Unreachable")
    assert.strictEqual(await check(undefined, bucket()), "Throttled")
    assert.strictEqual(await check(undefined, bucket()), "its leader")
  })
})

describe.skipIf(!presentStores.includes(nats))("a NATS cluster", () => {
  const refusal = /Misconfigured: the bucket "locks" has several replicas.*use NATS 2\.9\.21 or newer/

  if (isWhole) {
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
  }

  it.live("the layer checks the cluster again after a reconnect, although the grant needs no read", () =>
    Effect.gen(function*() {
      const client = yield* natsClient((yield* nats.start).port)
      const same = Effect.succeed(yield* Nats.make({ client, bucket: "locks" }))
      assert.strictEqual(yield* tried(same), "granted")
      Object.assign(client.info!, { server_id: "other", server_name: "s0", version: "2.9.10", cluster: "c" })
      rewriteStreamInfo(client, (info) => {
        info.config.num_replicas = 3
        info.cluster = { name: "c", leader: "s0" }
      })
      assert.match(yield* tried(same), refusal)
      assert.match(
        yield* reported(Effect.as(Effect.flatMap(same, (it) => it.inspect({ key: "k", budget })), "")),
        refusal
      )
    }))
})

// -----------------------------------------------------------------------------
// reused revisions
// -----------------------------------------------------------------------------

type Locks = LockBackend["Service"]

const ttl = Duration.minutes(10)
const part = { permits: 1, limit: 2 }
const operations = operationsWith({ ttl, budget })

const take = (locks: Locks, key: string, ownerId: string, part?: Part) => {
  const { acquire, release, renew } = operations(locks, { key, part })
  return Effect.map(acquire(ownerId), ({ handle }) => ({
    renew: Effect.map(renew(ownerId, handle), ({ _tag }) => _tag),
    release: (closedFor?: Duration.Duration) => release(ownerId, handle, { closedFor })
  }))
}

const nextAttempt = (locks: Locks, key: string, part?: Part) =>
  Effect.suspend(() => operations(locks, { key, part }).attemptOutcome(`next-${key}`))

/** What a process does before the loss. It returns what the process does afterwards. */
type Scenario = (locks: Locks, key: string) => Effect.Effect<Effect.Effect<string, unknown>, unknown>

const holding =
  (
    then: (grant: Effect.Success<ReturnType<typeof take>>, locks: Locks, key: string) => Effect.Effect<string, unknown>,
    part?: Part
  ): Scenario =>
  (locks, key) =>
    Effect.gen(function*() {
      return then(yield* take(locks, key, `old-${key}`, part), locks, key)
    })

const scenarios: Readonly<Record<string, readonly [Scenario, answer: string]>> = {
  renewal: [holding(({ renew }) => renew), "Lost"],
  release: [holding(({ release }) => release()), "NotHeld"],
  cooldown: [holding(({ release }) => release(ttl)), "NotHeld"],
  "part-renewal": [holding(({ renew }) => renew, part), "Lost"],
  "part-release": [holding(({ release }) => release(), part), "NotHeld"],
  "part-cached": [
    holding((_, locks, key) => nextAttempt(locks, key, part), part),
    "Held"
  ],
  cached: [(locks, key) =>
    Effect.gen(function*() {
      const first = yield* take(locks, key, `old-${key}`)
      yield* first.release()
      return nextAttempt(locks, key)
    }), "Held"]
}

/** Each scenario's writes are lost, and a new holder's entry gets the same revision. That entry must stay. */
const forgets = Effect.fnUntraced(function*(made: Made, port: number, lose: Effect.Effect<void, never, Scope.Scope>) {
  const entries = Effect.gen(function*() {
    const { Kvm } = yield* promise(() => import("@nats-io/kv"))
    const client = yield* natsClient(port)
    const kv = yield* promise(() => new Kvm(client as never).open("locks", { allow_direct: false }))
    const found = yield* Effect.forEach(Object.keys(scenarios), (key) => Effect.tryPromise(() => kv.get(`n-/l-${key}`)))
    return { kv, revisions: found.map((entry) => entry?.revision ?? 0) }
  }).pipe(Effect.retry(Schedule.spaced(200)))
  const [old, next] = [yield* made, yield* made]
  const isUp = (locks: Locks) => Effect.retry(locks.inspect({ key: "up", budget }), Schedule.spaced(200))
  // A gap before each scenario leaves room for the writes that a retry or the clock adds.
  const advance = Effect.fnUntraced(function*(to: number) {
    const { kv } = yield* entries
    while ((yield* promise(() => kv.put("filler", ""))) < to) continue
  })
  const afterwards: Array<Effect.Effect<string, unknown>> = []
  yield* isUp(old)
  for (const [key, [scenario]] of Object.entries(scenarios)) {
    yield* advance(40 + 10 * afterwards.length)
    afterwards.push(yield* scenario(old, key))
  }
  const { revisions } = yield* entries
  yield* lose
  yield* Effect.all([isUp(old), isUp(next)])
  for (const [index, key] of Object.keys(scenarios).entries()) {
    const { renew } = yield* take(next, key, `new-${key}`)
    yield* advance(revisions[index]! - 1)
    yield* renew
  }
  assert.deepStrictEqual((yield* entries).revisions, revisions, "the revisions are reused")
  assert.deepStrictEqual(yield* Effect.all(afterwards), Object.values(scenarios).map(([, answer]) => answer))
  assert.deepStrictEqual((yield* entries).revisions, revisions, "nothing is written")
})

/** Copies the servers' data. The effect that it returns kills them, and starts them from the copies. */
const copied = Effect.fnUntraced(function*(servers: ReadonlyArray<ServerProcess>) {
  const whileDown = (end: "stop" | "kill", change: (data: string) => void) =>
    Effect.gen(function*() {
      yield* Effect.forEach(servers, (server) => server[end], { concurrency: "unbounded" })
      for (const { directory } of servers) change(`${directory}/jetstream`)
      yield* Effect.forEach(servers, ({ start }) => start, { concurrency: "unbounded" })
    })
  yield* whileDown("stop", (data) => cpSync(data, `${data}-copy`, { recursive: true }))
  return whileDown("kill", (data) => {
    rmSync(data, { recursive: true })
    renameSync(`${data}-copy`, data)
  })
})

describe.skipIf(!presentStores.includes(nats))("NATS after it has lost writes", () => {
  it.live("an old holder does not overwrite the new one after a restart from an older copy", () =>
    Effect.gen(function*() {
      const server = yield* nats.start
      yield* forgets(backendAt(nats.url(server.port)), server.port, yield* copied([server]))
    }))

  it.live("an old holder does not overwrite the new one in a recreated bucket, on the same connection", () =>
    Effect.gen(function*() {
      const { port } = yield* nats.start
      const client = yield* natsClient(port)
      const createAgain = promise(async () => {
        await client.request("$JS.API.STREAM.DELETE.KV_locks", "", { timeout: 60_000 })
        await Stores.natsBucket(port, "locks")
      })
      yield* forgets(backendAt(nats.url(port)), port, createAgain)
    }))

  if (isWhole) {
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
  }
})
