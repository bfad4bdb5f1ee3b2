/**
 * The backend's assumptions about API servers, checked on the double that the other tests use and on a real server. A
 * newly created server still has its whole history, so the probe of 410 fails: restart your own after some writes.
 */
import { Agent } from "@effect/platform-node/Undici"
import { assert, describe, it } from "@effect/vitest"
import { Effect, Fiber, Option, type Scope, Stream } from "effect"
import { randomBytes } from "node:crypto"
import { hasKubeApiserver, kubeApiserver } from "../../support/servers/KubeApiserver.ts"
import { kubernetesServer } from "../../support/servers/KubernetesServer.ts"
import { oncePerFile } from "../../support/servers/oncePerFile.ts"

// oxlint-disable-next-line typescript/no-explicit-any -- whatever a server answers
type Json = any

interface Server {
  readonly url: string
  readonly token: string
  readonly weakToken: string | undefined
}

interface Answer {
  readonly status: number
  readonly reason: string | undefined
  readonly body: Json
  readonly headers: Headers
}

const time = "2026-11-02T03:04:05.678901Z"
const all = ["get", "list", "watch", "create", "update", "patch", "delete"]

const double: Effect.Effect<Server, never, Scope.Scope> = Effect.map(
  kubernetesServer({ tokens: new Map([["strong-token", all], ["weak-token", []]]) }),
  ({ url }) => ({ url, token: "strong-token", weakToken: "weak-token" })
)

// The backend uses HTTP/1.1 too. On HTTP/2, the server ends the shared connection after a probe with an unknown token.
const http1: Json = { dispatcher: new Agent({ allowH2: false }) }
const request = (url: string, init: RequestInit): Promise<Response> => fetch(url, { ...init, ...http1 })

class Client {
  readonly server: Server
  readonly name = `probe-${randomBytes(6).toString("hex")}`

  constructor(server: Server) {
    this.server = server
  }

  address(name: string | undefined, namespace = "default"): string {
    const path = `${this.server.url}/apis/coordination.k8s.io/v1/namespaces/${namespace}/leases`
    return name === undefined ? path : `${path}/${name}`
  }

  send(method: string, url: string, body?: unknown, headers: Record<string, string> = {}): Effect.Effect<Answer> {
    const sent = {
      authorization: `Bearer ${this.server.token}`,
      ...(body === undefined ? {} : { "content-type": "application/json" }),
      ...headers
    }
    return Effect.promise((signal) =>
      request(url, { method, signal, headers: sent, ...(body === undefined ? {} : { body: JSON.stringify(body) }) })
    ).pipe(Effect.flatMap((response) =>
      Effect.map(Effect.promise(() => response.text()), (text): Answer => {
        let body: Json = text
        if (response.headers.get("content-type")?.includes("json")) body = JSON.parse(text)
        const reason = body?.kind === "Status" ? body.reason : undefined
        return { status: response.status, reason, body, headers: response.headers }
      })
    ))
  }

  lease(spec: Json = {}, metadata: Json = {}): Json {
    return {
      apiVersion: "coordination.k8s.io/v1",
      kind: "Lease",
      metadata: { name: this.name, ...metadata },
      spec: { holderIdentity: "one", leaseDurationSeconds: 30, renewTime: time, ...spec }
    }
  }

  create(spec?: Json, metadata?: Json): Effect.Effect<Answer> {
    return this.send("POST", this.address(undefined), this.lease(spec, metadata))
  }

  replace(spec: Json, metadata: Json, name = this.name): Effect.Effect<Answer> {
    return this.send("PUT", this.address(name), this.lease(spec, metadata))
  }

  get get(): Effect.Effect<Answer> {
    return this.send("GET", this.address(this.name))
  }

  delete(body?: unknown): Effect.Effect<Answer> {
    return this.send("DELETE", this.address(this.name), body)
  }

  /** Creates the lease and returns it. */
  get made(): Effect.Effect<Json> {
    return Effect.map(this.create(), ({ body, status }) => {
      assert.strictEqual(status, 201)
      return body
    })
  }

  /** The events of a watch until one is of `last`, or the server ends it. */
  watch(from: string, last: string, query: Record<string, string> = {}): Effect.Effect<ReadonlyArray<Json>> {
    const parameters = new URLSearchParams({
      watch: "1",
      fieldSelector: `metadata.name=${this.name}`,
      resourceVersion: from,
      allowWatchBookmarks: "true",
      timeoutSeconds: "120",
      ...query
    })
    const headers = { authorization: `Bearer ${this.server.token}` }
    return Effect.gen({ self: this }, function*() {
      const response = yield* Effect.promise((signal) =>
        request(`${this.address(undefined)}?${parameters}`, { headers, signal })
      )
      assert.strictEqual(response.status, 200)
      return yield* Stream.fromReadableStream({
        evaluate: () => response.body!,
        onError: (cause) => cause
      }).pipe(
        Stream.decodeText,
        Stream.splitLines,
        Stream.map((line): Json => JSON.parse(line)),
        Stream.takeUntil(({ type }) => type === last),
        Stream.runCollect,
        Effect.orDie
      )
    })
  }
}

const is = ({ reason, status }: Answer, expected: number, expectedReason?: string): void => {
  assert.strictEqual(`${status} ${reason ?? ""}`.trim(), `${expected} ${expectedReason ?? ""}`.trim())
}

const versionOf = (lease: Json): bigint => BigInt(lease.metadata.resourceVersion)

type Probe = (client: Client) => Generator<Effect.Effect<unknown, unknown, Scope.Scope>, void, never>

const probes: Readonly<Record<string, Probe>> = {
  "reading a missing lease returns 404 NotFound": function*(client) {
    is(yield* client.get, 404, "NotFound")
  },
  "a lease is created once: 201, then 409 AlreadyExists": function*(client) {
    is(yield* client.create(), 201)
    is(yield* client.create({ holderIdentity: "two" }), 409, "AlreadyExists")
    assert.strictEqual((yield* client.get).body.spec.holderIdentity, "one")
  },
  "a created lease has a uid, a numeric resourceVersion, and the content that was sent": function*(client) {
    const annotations = { "effect-lock/key": "日本語 \" \u2028 __proto__", "effect-lock/namespace": "" }
    const { body } = yield* client.create({ acquireTime: time, leaseTransitions: 1 }, { annotations })
    assert.match(body.metadata.uid, /^[0-9a-f-]{36}$/)
    assert.match(body.metadata.resourceVersion, /^[0-9]+$/)
    assert.deepStrictEqual(body.metadata.annotations, annotations)
    assert.deepStrictEqual(body.spec, {
      holderIdentity: "one",
      leaseDurationSeconds: 30,
      acquireTime: time,
      renewTime: time,
      leaseTransitions: 1
    })
  },
  "a create or a read in a missing namespace returns 404": function*(client) {
    is(yield* client.send("POST", client.address(undefined, "no-such"), client.lease()), 404, "NotFound")
    is(yield* client.send("GET", client.address(client.name, "no-such")), 404, "NotFound")
  },
  "a missing API version returns 404, as a missing object does": function*(client) {
    is(yield* client.send("GET", `${client.server.url}/apis/coordination.k8s.io/v0/namespaces/x`), 404, "NotFound")
  },
  "each answer has a date": function*(client) {
    const answer = yield* client.get
    assert.isBelow(Math.abs(Date.parse(answer.headers.get("date") ?? "") - Date.now()), 60_000)
  },
  "an update of the version that was read succeeds with a larger resourceVersion": function*(client) {
    const made = yield* client.made
    const answer = yield* client.replace({ holderIdentity: "two" }, made.metadata)
    is(answer, 200)
    assert.isTrue(versionOf(answer.body) > versionOf(made))
    assert.strictEqual(answer.body.metadata.uid, made.metadata.uid)
  },
  "an update without managedFields succeeds": function*(client) {
    const { managedFields: _, ...metadata } = (yield* client.made).metadata
    is(yield* client.replace({ holderIdentity: "two" }, metadata), 200)
  },
  "the second of two updates of the same version returns 409 Conflict": function*(client) {
    const made = yield* client.made
    is(yield* client.replace({ holderIdentity: "two" }, made.metadata), 200)
    is(yield* client.replace({ holderIdentity: "three" }, made.metadata), 409, "Conflict")
    assert.strictEqual((yield* client.get).body.spec.holderIdentity, "two")
  },
  "an update without a resourceVersion returns 422 Invalid": function*(client) {
    yield* client.made
    is(yield* client.replace({}, {}), 422, "Invalid")
  },
  "an update with another uid returns 409 Conflict": function*(client) {
    const made = yield* client.made
    const uid = "00000000-0000-0000-0000-000000000000"
    is(yield* client.replace({ holderIdentity: "two" }, { ...made.metadata, uid }), 409, "Conflict")
  },
  "an update of a deleted lease with its uid returns 409 Conflict and creates nothing": function*(client) {
    const made = yield* client.made
    is(yield* client.delete(), 200)
    is(yield* client.replace({ holderIdentity: "two" }, made.metadata), 409, "Conflict")
    is(yield* client.get, 404, "NotFound")
  },
  "an update of a deleted lease without its uid creates it again": function*(client) {
    const { metadata: { resourceVersion } } = yield* client.made
    is(yield* client.delete(), 200)
    is(yield* client.replace({}, { resourceVersion }), 201)
  },
  "an update of a deleted and recreated lease returns 409 Conflict": function*(client) {
    const made = yield* client.made
    is(yield* client.delete(), 200)
    yield* client.made
    is(yield* client.replace({ holderIdentity: "two" }, made.metadata), 409, "Conflict")
  },
  "an update that changes nothing keeps the resourceVersion": function*(client) {
    const made = yield* client.made
    const answer = yield* client.replace({}, made.metadata)
    is(answer, 200)
    assert.strictEqual(versionOf(answer.body), versionOf(made))
  },
  "an update of an annotation alone raises the resourceVersion": function*(client) {
    const made = yield* client.made
    const answer = yield* client.replace({}, { ...made.metadata, annotations: { "effect-lock/draining": "x" } })
    assert.isTrue(versionOf(answer.body) > versionOf(made))
  },
  "an update under another name returns 400": function*(client) {
    const made = yield* client.made
    is(yield* client.replace({}, made.metadata, `${client.name}-other`), 400, "BadRequest")
  },
  "an update can remove the holder": function*(client) {
    const made = yield* client.made
    const answer = yield* client.replace({ holderIdentity: undefined, leaseDurationSeconds: 1 }, made.metadata)
    is(answer, 200)
    assert.isFalse("holderIdentity" in answer.body.spec)
  },
  "resourceVersions grow across a deletion": function*(client) {
    const made = yield* client.made
    is(yield* client.delete(), 200)
    assert.isTrue(versionOf(yield* client.made) > versionOf(made))
  },
  "a deletion returns 409 with a stale precondition, and 404 for a missing lease": function*(client) {
    const made = yield* client.made
    const preconditions = { resourceVersion: String(versionOf(made) - 1n) }
    is(yield* client.delete({ apiVersion: "v1", kind: "DeleteOptions", preconditions }), 409, "Conflict")
    const { resourceVersion, uid } = made.metadata
    is(yield* client.delete({ apiVersion: "v1", kind: "DeleteOptions", preconditions: { resourceVersion, uid } }), 200)
    is(yield* client.delete(), 404, "NotFound")
  },
  "a merge patch is conditional on the resourceVersion that it names": function*(client) {
    const made = yield* client.made
    const type = { "content-type": "application/merge-patch+json" }
    const { resourceVersion } = made.metadata
    const patch = { metadata: { resourceVersion }, spec: { holderIdentity: "two" } }
    is(yield* client.send("PATCH", client.address(client.name), patch, type), 200)
    is(yield* client.send("PATCH", client.address(client.name), patch, type), 409, "Conflict")
    is(yield* client.send("PATCH", client.address(`${client.name}-none`), patch, type), 404, "NotFound")
  },
  "a JSON patch whose test fails returns 422": function*(client) {
    yield* client.made
    const type = { "content-type": "application/json-patch+json" }
    const patch = (holder: string) => [
      { op: "test", path: "/spec/holderIdentity", value: holder },
      { op: "replace", path: "/spec/renewTime", value: "2026-11-02T03:04:06.000000Z" }
    ]
    is(yield* client.send("PATCH", client.address(client.name), patch("two"), type), 422, "Invalid")
    is(yield* client.send("PATCH", client.address(client.name), patch("one"), type), 200)
  },
  "a list returns the leases that the label selects": function*(client) {
    yield* client.create({}, { labels: { "effect-lock/namespace": client.name } })
    const { body } = yield* client.send(
      "GET",
      `${client.address(undefined)}?labelSelector=${encodeURIComponent(`effect-lock/namespace=${client.name}`)}`
    )
    assert.deepStrictEqual(body.items.map((lease: Json) => lease.metadata.name), [client.name])
  },
  "a list is split into pages": function*(client) {
    const metadata = (index: number) => ({ name: `${client.name}-${index}`, labels: { page: client.name } })
    for (let index = 0; index < 3; index++) is(yield* client.create({}, metadata(index)), 201)
    const found: Array<string> = []
    let from: string | undefined = ""
    for (let page = 0; from !== undefined && page < 5; page++) {
      const query = new URLSearchParams({ labelSelector: `page=${client.name}`, limit: "2" })
      if (from !== "") query.set("continue", from)
      const { body }: Answer = yield* client.send("GET", `${client.address(undefined)}?${query}`)
      for (const lease of body.items) found.push(lease.metadata.name)
      from = body.metadata.continue
    }
    assert.deepStrictEqual(found.sort(), [0, 1, 2].map((index) => `${client.name}-${index}`))
  },
  "a watch reports the changes since its version, for one name only": function*(client) {
    const made = yield* client.made
    is(yield* client.create({}, { name: `${client.name}-other` }), 201)
    is(yield* client.replace({ holderIdentity: undefined }, made.metadata), 200)
    const events = yield* client.watch(made.metadata.resourceVersion, "MODIFIED")
    const changes = events.filter(({ type }) => type !== "BOOKMARK")
    assert.deepStrictEqual(changes.map(({ object, type }) => [type, object.metadata.name]), [["MODIFIED", client.name]])
    assert.isUndefined(changes[0].object.spec.holderIdentity)
  },
  "a watch from version 0, without bookmarks, begins with the Lease's state": function*(client) {
    const made = yield* client.made
    is(yield* client.replace({ holderIdentity: "two" }, made.metadata), 200)
    const [first] = yield* client.watch("0", "ADDED", { allowWatchBookmarks: "false" })
    assert.deepStrictEqual([first.type, first.object.metadata.name], ["ADDED", client.name])
  },
  "the 404 for a missing Lease names that Lease": function*(client) {
    assert.include((yield* client.get).body.message, `"${client.name}" not found`)
  },
  "a watch reports a later deletion": function*(client) {
    const made = yield* client.made
    const watching = yield* Effect.forkChild(client.watch(made.metadata.resourceVersion, "DELETED"))
    is(yield* client.replace({ holderIdentity: "two" }, made.metadata), 200)
    is(yield* client.delete(), 200)
    const events: ReadonlyArray<Json> = yield* Fiber.join(watching)
    const types = events.map(({ type }) => type).filter((type) => type !== "BOOKMARK")
    assert.deepStrictEqual(types.slice(-1), ["DELETED"])
  },
  "a watch from a compacted version sends an ERROR with code 410, and ends": function*(client) {
    yield* client.made
    const events = yield* client.watch("1", "never", { timeoutSeconds: "5" })
    assert.deepStrictEqual(events.map(({ object, type }) => [type, object.code]), [["ERROR", 410]])
  },
  "a watch ends after its timeoutSeconds": function*(client) {
    const made = yield* client.made
    const events = yield* client.watch(made.metadata.resourceVersion, "never", { timeoutSeconds: "1" })
    assert.deepStrictEqual(events.filter(({ type }) => type !== "BOOKMARK"), [])
  },
  "an unknown token gets 401": function*(client) {
    is(
      yield* client.send("GET", client.address(client.name), undefined, { authorization: "Bearer no-such" }),
      401,
      "Unauthorized"
    )
  },
  "a token without rights gets 403 Forbidden": function*(client) {
    if (client.server.weakToken === undefined) return
    const headers = { authorization: `Bearer ${client.server.weakToken}` }
    is(yield* client.send("GET", client.address(client.name), undefined, headers), 403, "Forbidden")
    is(yield* client.send("POST", client.address(undefined), client.lease(), headers), 403, "Forbidden")
  },
  "the server accepts annotations of 10,000 bytes, enough for a lock's metadata": function*(client) {
    is(yield* client.create({}, { annotations: { "effect-lock/metadata": "m".repeat(10_000) } }), 201)
  },
  "the server refuses a create that has a resourceVersion": function*(client) {
    const answer = yield* client.create({}, { resourceVersion: "1" })
    assert.isAtLeast(answer.status, 400)
  }
}

const values: ReadonlyArray<readonly [what: string, status: number, spec: Json, metadata?: Json]> = [
  ["a time with six fractional digits", 201, { renewTime: "2026-11-02T03:04:05.000000Z" }],
  ["a time with three fractional digits", 400, { renewTime: "2026-11-02T03:04:05.678Z" }],
  ["a time with nine fractional digits", 400, { renewTime: "2026-11-02T03:04:05.678901234Z" }],
  ["a time without a fraction", 400, { acquireTime: "2026-11-02T03:04:05Z" }],
  ["a duration of 1", 201, { leaseDurationSeconds: 1 }],
  ["the longest duration", 201, { leaseDurationSeconds: 2147483647 }],
  ["a duration of 0", 422, { leaseDurationSeconds: 0 }],
  ["a negative duration", 422, { leaseDurationSeconds: -1 }],
  ["a duration of 1.5", 400, { leaseDurationSeconds: 1.5 }],
  ["a duration of 2^31", 400, { leaseDurationSeconds: 2147483648 }],
  ["no duration", 201, { leaseDurationSeconds: undefined }],
  ["negative transitions", 422, { leaseTransitions: -1 }],
  ["a name in upper case", 422, {}, { name: "Probe-X" }],
  ["a name with an underscore", 422, {}, { name: "probe_x" }],
  ["a name of 254 characters", 422, {}, { name: "x".repeat(254) }],
  ["a label value with a slash", 422, {}, { labels: { x: "a/b" } }],
  ["an annotation that is not a string", 400, {}, { annotations: { x: 1 } }]
]

const contract = (server: Effect.Effect<Server, never, Scope.Scope>) => {
  const test = (name: string, body: (client: Client) => Effect.Effect<void, unknown, Scope.Scope>) =>
    it.live(name, () => Effect.flatMap(server, (server) => body(new Client(server))))
  for (const [name, probe] of Object.entries(probes)) test(name, (client) => Effect.gen(() => probe(client)))
  for (const [what, status, spec, metadata] of values) {
    test(`creating a lease with ${what} returns ${status}`, (client) =>
      Effect.map(client.create(spec, metadata), (answer) => {
        assert.strictEqual(answer.status, status, JSON.stringify(Option.fromNullishOr(answer.body?.message)))
      }))
  }
}

describe("the double of an API server", { concurrent: true }, () => contract(double))

// Absent rather than skipped without the server, because no machine is required to have it.
if (hasKubeApiserver) describe("a real API server", { concurrent: true }, () => contract(oncePerFile(kubeApiserver)))
