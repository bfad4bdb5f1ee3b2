/** S3 and NATS servers with weak conditional writes: they check first and write later, or reuse a version. */
import { assert, describe, it } from "@effect/vitest"
import { Duration, Effect } from "effect"
import * as Nats from "effect-lock/layers/Nats"
import * as Requests from "../../../../src/backends/records/clients/requests.ts"
import * as Replicas from "../../../../src/backends/records/stores/nats/replicas.ts"
import {
  answering,
  backendAt,
  natsClient,
  reported,
  rewriteStreamInfo,
  tried
} from "../../../support/backends/storeLocks.ts"
import * as Stores from "../../../support/servers/stores.ts"
import { copied, forgets } from "./reusedRevisions.ts"

const { minio, nats, presentStores } = Stores
const { promise } = Effect

const budget = Duration.minutes(1)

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
})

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
})
