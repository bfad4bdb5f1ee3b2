import { assert, describe, it } from "@effect/vitest"
import { Duration, Effect, Exit, Fiber, Option, Stream } from "effect"
import type { LockBackendError } from "effect-lock"
import { TestClock } from "effect/testing"
import { holderOf } from "../../support/backends/operations.ts"
import { immediately } from "../../support/immediately.ts"
import { type Fault, GcsServer, type Method, problem, type Reply } from "../../support/servers/GcsServer.ts"
import { until } from "../../support/until.ts"
import { budget, open, pass, ttl } from "./gcsLocks.ts"

const reset = (applied: boolean): Fault => ({ _tag: "Reset", applied })
const answer = (reply: Reply, applied = false): Fault => ({ _tag: "Answer", reply, applied })

const fails = (
  error: LockBackendError,
  tag: LockBackendError["reason"]["_tag"],
  ...words: ReadonlyArray<string | RegExp>
) => {
  assert.strictEqual(error.reason._tag, tag, error.message)
  for (const word of words) assert.match(error.message, typeof word === "string" ? new RegExp(word) : word)
}

const without = (metadata: Record<string, string>, name: string) =>
  Object.fromEntries(Object.entries(metadata).filter(([each]) => each !== name))

/** A server, two backends on it, and a lock of "a" with its handle. */
const held = Effect.gen(function*() {
  const server = new GcsServer()
  const a = yield* open(server)
  const b = yield* open(server)
  const { handle } = yield* a.acquire("a")
  server.methods()
  return { server, a, b, handle }
})

describe("error responses", () => {
  const unavailable: ReadonlyArray<readonly [string, number, string]> = [
    ["408", 408, ""],
    ["500", 500, "backendError"],
    ["502", 502, ""],
    ["503", 503, "backendError"],
    ["504", 504, ""]
  ]
  for (const [name, status, reason] of unavailable) {
    it.effect(`HTTP ${name} on a renewal or a release is Throttled`, () =>
      Effect.gen(function*() {
        const { a, handle, server } = yield* held
        server.fault = () => answer(problem(status, reason))
        for (const error of [yield* Effect.flip(a.renew("a", handle)), yield* Effect.flip(a.release("a", handle))]) {
          fails(error, "Throttled", `HTTP ${status}`)
        }
        assert.lengthOf(server.requests, 2)
      }))
  }

  const forbidden = (permission: string): Reply => {
    const reply = problem(403, "forbidden")
    const description =
      `x does not have ${permission} access. Permission '${permission}' denied on resource (or it may not exist).`
    return { ...reply, body: reply.body.replace("forbidden", description) }
  }
  const refused: ReadonlyArray<
    readonly [
      what: string,
      method: Method,
      reply: Reply,
      tag: LockBackendError["reason"]["_tag"],
      ...ReadonlyArray<string | RegExp>
    ]
  > = [
    ["a missing bucket", "insert", problem(404, "notFound"), "Misconfigured", "bucket \"locks\" does not exist"],
    ["no permission to create", "insert", problem(403, "forbidden"), "Unauthorized", "storage.objects.create"],
    [
      "no permission to make folders",
      "insert",
      forbidden("storage.folders.create"),
      "Unauthorized",
      /need storage.folders.create on/
    ],
    [
      "a denied create that names its permission",
      "insert",
      forbidden("storage.objects.create"),
      "Unauthorized",
      "objects.delete"
    ],
    ["no permission to read", "get", problem(403, "forbidden"), "Unauthorized", "objects.get", "objects.list"],
    ["no permission to change", "patch", problem(403, "forbidden"), "Unauthorized", "objects.update"],
    [
      "no scope to change",
      "patch",
      problem(403, "insufficientPermissions"),
      "Unauthorized",
      "devstorage.full_control or cloud-platform"
    ],
    ["no permission to delete", "delete", problem(403, "forbidden"), "Unauthorized", "storage.objects.delete"],
    [
      "no scope to create",
      "insert",
      problem(403, "insufficientPermissions"),
      "Unauthorized",
      "OAuth scope that covers it"
    ],
    ["no credentials", "insert", problem(401, "authError"), "Unauthorized", "credentials"],
    ["a retention policy", "delete", problem(403, "retentionPolicyNotMet"), "Misconfigured", "retention policy"],
    ["a hold", "delete", problem(403, "objectUnderActiveHold"), "Misconfigured", "hold"],
    ["a requester-pays bucket", "insert", problem(400, "required"), "Misconfigured", "userProject"],
    ["a project that may not pay", "insert", problem(403, "userProjectAccessDenied"), "Unauthorized", "serviceusage"],
    ["no billing", "insert", problem(403, "accountDisabled"), "Misconfigured", "billing"],
    ["a bad request", "insert", problem(400, "invalid"), "Misconfigured", "check the endpoint"],
    [
      "a redirection",
      "insert",
      { status: 302, headers: { location: "http://x/" }, body: "" },
      "Misconfigured",
      "HTTP 302"
    ],
    ["a proxy's HTML page", "insert", { status: 200, headers: {}, body: "<html>Hello" }, "Protocol", "JSON API"],
    [
      "an object of another shape",
      "insert",
      { status: 200, headers: {}, body: "{\"name\":1}" },
      "Protocol",
      "JSON API"
    ],
    ["no content", "patch", { status: 204, headers: {}, body: "" }, "Protocol"],
    [
      "the limit of changes",
      "patch",
      problem(429, "rateLimitExceeded", { "retry-after": "7" }),
      "Throttled",
      "one change per second"
    ],
    ["the rate limit as a 403", "patch", problem(403, "userRateLimitExceeded"), "Throttled"],
    ["a concurrent change", "patch", problem(409, "conflict"), "Throttled"]
  ]
  for (const [what, method, reply, tag, ...words] of refused) {
    it.effect(`${what} (${method}) causes ${tag} with a helpful message`, () =>
      Effect.gen(function*() {
        const { a, b, handle, server } = yield* held
        server.fault = (requests) => requests.method === method ? answer(reply) : undefined
        const call: Effect.Effect<unknown, LockBackendError> = method === "patch"
          ? a.renew("a", handle)
          : method === "delete"
          ? a.release("a", handle)
          : method === "get"
          ? b.inspect()
          : b.tryAcquire("b")
        const error = yield* Effect.flip(call)
        fails(error, tag, ...words)
        assert.strictEqual(error.backend, "gcs")
        assert.isUndefined(error.cause)
      }))
  }

  it.effect("a missing bucket causes Misconfigured, also in list, inspect and break", () =>
    Effect.gen(function*() {
      const server = new GcsServer()
      const a = yield* open(server, { bucket: "missing" })
      const words = "bucket \"missing\" does not exist"
      fails(yield* Effect.flip(Stream.runCollect(a.backend.list!(""))), "Misconfigured", words)
      fails(yield* Effect.flip(a.inspect()), "Misconfigured", words)
      fails(yield* Effect.flip(a.breakLock("a", true)), "Misconfigured", words)
    }))

  it.effect("Retry-After is read as seconds, or as a date on the server's clock", () =>
    Effect.gen(function*() {
      const { a, handle, server } = yield* held
      const retryAfter = (headers: Record<string, string>) =>
        Effect.map(
          Effect.andThen(
            Effect.sync(() => server.failNext("patch", answer(problem(429, "rateLimitExceeded", headers)))),
            Effect.flip(a.renew("a", handle))
          ),
          ({ reason }) => reason._tag === "Throttled" ? Option.map(reason.retryAfter, Duration.toMillis) : reason._tag
        )
      assert.deepStrictEqual(yield* retryAfter({ "retry-after": "7" }), Option.some(7000))
      assert.deepStrictEqual(
        yield* retryAfter({
          "retry-after": "Sat, 01 Jan 2000 00:00:09 GMT",
          date: "Sat, 01 Jan 2000 00:00:05 GMT"
        }),
        Option.some(4000)
      )
      // One object takes one change per second.
      assert.deepStrictEqual(yield* retryAfter({ "retry-after": "soon" }), Option.some(1000))
      assert.deepStrictEqual(yield* retryAfter({ "retry-after": "0" }), Option.some(1000))
      assert.deepStrictEqual(yield* retryAfter({}), Option.some(1000))
    }))
})

describe("a create that was not answered", () => {
  const lost: ReadonlyArray<readonly [string, Fault]> = [
    ["was cut off", reset(true)],
    ["was answered 503", answer(problem(503, "backendError"), true)],
    ["was answered 429", answer(problem(429, "rateLimitExceeded"), true)],
    ["was answered 412, because something repeated it", answer(problem(412, "conditionNotMet"), true)]
  ]
  for (const [how, fault] of lost) {
    it.effect(`a create that was applied but ${how} is recognised by its owner id, and renewed`, () =>
      Effect.gen(function*() {
        const server = new GcsServer()
        const a = yield* open(server)
        server.failNext("insert", fault)
        const { handle } = yield* a.acquire("a")
        assert.deepStrictEqual(server.methods(), ["insert", "get", "patch"])
        assert.strictEqual(server.object.metageneration, "2")
        assert.strictEqual(yield* a.release("a", handle), "Released")
      }))
  }

  it.effect("a create that was not applied is an outage, and the next attempt takes the lock", () =>
    Effect.gen(function*() {
      const server = new GcsServer()
      const a = yield* open(server)
      server.failNext("insert", reset(false))
      fails(yield* Effect.flip(a.tryAcquire("a")), "Unreachable", "ECONNRESET")
      assert.deepStrictEqual(server.methods(), ["insert", "get"])
      yield* a.acquire("a")
      assert.deepStrictEqual(server.methods(), ["get", "insert"])
    }))

  it.effect("a rate-limited create returns Held if the lock is held, and otherwise fails with Throttled", () =>
    Effect.gen(function*() {
      const { a, b, handle, server } = yield* held
      server.settings.limited = true
      assert.strictEqual(holderOf(yield* b.tryAcquire("b")), "a")
      yield* pass(1000)
      yield* a.release("a", handle)
      fails(yield* Effect.flip(b.tryAcquire("b")), "Throttled")
      yield* pass(1000)
      yield* b.acquire("b")
    }))

  it.effect("an unanswered create whose result can't be read is an outage, not contention", () =>
    Effect.gen(function*() {
      const { b, server } = yield* held
      server.fault = () => reset(false)
      fails(yield* Effect.flip(b.tryAcquire("b")), "Unreachable")
      server.fault = ({ method }) => answer(problem(method === "get" ? 403 : 503, "forbidden"))
      fails(yield* Effect.flip(b.tryAcquire("c")), "Unauthorized", "objects.get")
    }))

  it.effect("an unanswered takeover is recognised too, with its fencing token", () =>
    Effect.gen(function*() {
      const { b, server } = yield* held
      yield* pass(ttl + 3000)
      server.fault = ({ method, request }) =>
        method === "insert" && request.path.includes("ifMetagenerationMatch") ? reset(true) : undefined
      const grant = yield* b.acquire("b")
      // The second insert and the delete are of another object, which shows the server's time.
      assert.deepStrictEqual(server.methods(), ["insert", "get", "insert", "insert", "delete", "get", "patch"])
      assert.deepStrictEqual(grant.fencingToken, Option.some(BigInt(server.object.generation) * 1024n))
    }))

  it.effect("the release finds and deletes the object of an interrupted create", () =>
    Effect.gen(function*() {
      const server = new GcsServer()
      const a = yield* open(server)
      server.failNext("insert", { _tag: "Hang", applied: true })
      const attempt = yield* Effect.forkChild(a.tryAcquire("a"), immediately)
      yield* until("a request arrives", () => server.requests.length > 0)
      yield* Fiber.interrupt(attempt)
      assert.strictEqual(server.data.objects.size, 1)
      assert.strictEqual(yield* a.release("a"), "Released")
      assert.strictEqual(server.data.objects.size, 0)
    }))
})

describe("a server that hangs", () => {
  const timed = (self: Effect.Effect<unknown, LockBackendError>) =>
    Effect.gen(function*() {
      const fiber = yield* Effect.forkChild(Effect.exit(self), immediately)
      let waited = 0
      for (; fiber.pollUnsafe() === undefined && waited < 60_000; waited += 100) yield* TestClock.adjust(100)
      return { waited, exit: yield* Fiber.join(fiber) }
    })

  it.effect("a request that hangs times out after a third of the budget", () =>
    Effect.gen(function*() {
      const { a, b, handle, server } = yield* held
      server.fault = () => ({ _tag: "Hang", applied: false })
      const third = Duration.toMillis(budget) / 3
      const verbs: ReadonlyArray<readonly [string, Effect.Effect<unknown, LockBackendError>, number]> = [
        ["renew", a.renew("a", handle), third],
        ["release", a.release("a", handle), third],
        ["inspect", b.inspect(), third],
        // A create and a read.
        ["acquire", b.tryAcquire("b"), 2 * third]
      ]
      for (const [name, verb, maxMillis] of verbs) {
        const { exit, waited } = yield* timed(verb)
        const error = Exit.findErrorOption(exit)
        assert(Option.isSome(error), name)
        assert.strictEqual(error.value.reason._tag, "TimedOut", name)
        assert.isAtMost(waited, maxMillis + 200, name)
      }
    }))

  it.effect("an operation times out with its budget, however many requests it needs", () =>
    Effect.gen(function*() {
      const { b, server } = yield* held
      yield* b.tryAcquire("b")
      yield* pass(ttl + 3000)
      // Every answer comes just in time, and every condition fails.
      const late = Effect.sleep(Duration.toMillis(budget) / 3 - 400)
      server.fault = ({ method }) =>
        method === "insert"
          ? answer(problem(412, "conditionNotMet"))
          : { _tag: "Meanwhile", effect: late }
      const { exit, waited } = yield* timed(b.tryAcquire("b"))
      const error = Exit.findErrorOption(exit)
      assert(Option.isSome(error))
      assert.strictEqual(error.value.reason._tag, "TimedOut")
      assert.isAtMost(waited, Duration.toMillis(budget) + 200)
    }))
})

describe("a renewal", () => {
  it.effect("a renewal whose answer is lost can be repeated with the same handle", () =>
    Effect.gen(function*() {
      const { a, handle, server } = yield* held
      for (const fault of [reset(true), reset(false), answer(problem(503, "backendError"), true)]) {
        server.failNext("patch", fault)
        assert.isTrue((yield* Effect.flip(a.renew("a", handle))).isRetryable)
        assert.strictEqual((yield* a.renew("a", handle))._tag, "Renewed")
      }
    }))

  it.effect("a renewal counts only if the answer shows what was written", () =>
    Effect.gen(function*() {
      const { a, handle, server } = yield* held
      const memory = answer({ status: 200, headers: {}, body: JSON.stringify(server.object) }, true)
      server.failNext("patch", memory)
      fails(yield* Effect.flip(a.renew("a", handle)), "Protocol", "does not show what was written")
      // As fake-gcs-server does: the answer has no metageneration, or a new generation with each change.
      server.settings.countsMetageneration = false
      for (const changes of [{ metageneration: undefined }, { generation: "77", metageneration: undefined }]) {
        server.fault = ({ method, request }) => {
          if (method !== "patch") return undefined
          const { metadata } = JSON.parse(request.body)
          const object = { ...server.object, ...changes, metadata: { ...server.object.metadata, ...metadata } }
          return answer({ status: 200, headers: {}, body: JSON.stringify(object) }, true)
        }
        assert.strictEqual((yield* a.renew("a", handle))._tag, "Renewed")
      }
    }))

  it.effect("a renewal returns Lost if the answer shows another generation, another holder or a released lock", () =>
    Effect.gen(function*() {
      const { a, handle, server } = yield* held
      const resource = { ...server.object, metageneration: "9" }
      const others = [
        { ...resource, generation: "77" },
        { ...resource, metadata: { ...resource.metadata, owner: "somebody" } },
        { ...resource, metadata: { ...resource.metadata, state: "free" } }
      ]
      for (const other of others) {
        server.failNext("patch", answer({ status: 200, headers: {}, body: JSON.stringify(other) }))
        assert.strictEqual((yield* a.renew("a", handle))._tag, "Lost")
      }
    }))

  it.effect("a refused renewal returns Lost even if the new holder can't be read", () =>
    Effect.gen(function*() {
      const { a, handle, server } = yield* held
      server.fault = ({ method }) => method === "patch" ? answer(problem(412, "conditionNotMet")) : reset(false)
      assert.deepStrictEqual(yield* a.renew("a", handle), { _tag: "Lost", reason: "Taken" })
    }))

  it.effect("a renewal returns Lost with Gone if other software has overwritten the object", () =>
    Effect.gen(function*() {
      const { a, handle, server } = yield* held
      Object.assign(server.object, { generation: "77", metadata: {} })
      assert.deepStrictEqual(yield* a.renew("a", handle), { _tag: "Lost", reason: "Gone" })
    }))

  it.effect("a renewal returns Lost with Gone if other software has deleted the object", () =>
    Effect.gen(function*() {
      const { a, handle, server } = yield* held
      server.data.objects.clear()
      assert.deepStrictEqual(yield* a.renew("a", handle), { _tag: "Lost", reason: "Gone" })
    }))
})

describe("a release", () => {
  for (const onRelease of ["delete", "keep"] as const) {
    it.effect(`a release whose answer is lost can be repeated (${onRelease})`, () =>
      Effect.gen(function*() {
        const server = new GcsServer()
        const a = yield* open(server, { onRelease })
        const { handle } = yield* a.acquire("a")
        server.failNext(onRelease === "delete" ? "delete" : "patch", reset(true))
        fails(yield* Effect.flip(a.release("a", handle)), "Unreachable")
        assert.strictEqual(yield* a.release("a", handle), "NotHeld")
        yield* a.acquire("b")
      }))
  }

  it.effect("a release fails with Misconfigured in a bucket with a retention policy", () =>
    Effect.gen(function*() {
      const { a, handle, server } = yield* held
      server.settings.retained = true
      assert.strictEqual((yield* a.renew("a", handle))._tag, "Renewed")
      fails(yield* Effect.flip(a.release("a", handle)), "Misconfigured", "retention policy or a hold")
    }))
})

describe("foreign and damaged objects", () => {
  const damages: ReadonlyArray<readonly [string, (metadata: Record<string, string>) => Record<string, string>]> = [
    ["an object without metadata", () => ({})],
    ["a lock of a later version of the protocol", (metadata) => ({ ...metadata, "effect-lock": "2" })],
    ["a lock without a holder", (metadata) => without(metadata, "owner")],
    ["a lock without a ttl", (metadata) => without(metadata, "ttl")],
    ["a lock with an endless ttl", (metadata) => ({ ...metadata, ttl: "Infinity" })],
    ["a lock in an unknown state", (metadata) => ({ ...metadata, state: "lost" })],
    ["a lock with damaged metadata", (metadata) => ({ ...metadata, metadata: "{" })]
  ]
  for (const [what, damage] of damages) {
    it.effect(`${what} causes a Protocol error for other callers, and is not changed`, () =>
      Effect.gen(function*() {
        const { a, b, handle, server } = yield* held
        server.object.metadata = damage(server.object.metadata)
        const before = JSON.stringify(server.object.metadata)
        yield* pass(ttl + 3000)
        const words = "\"n-/l-k\" in bucket \"locks\" is not a lock"
        fails(yield* Effect.flip(b.tryAcquire("b")), "Protocol", words)
        fails(yield* Effect.flip(b.inspect()), "Protocol", words)
        fails(yield* Effect.flip(b.breakLock("a", true)), "Protocol", words)
        assert.deepStrictEqual(yield* Stream.runCollect(b.backend.list!("")), [])
        assert.strictEqual(JSON.stringify(server.object.metadata), before)
        assert.strictEqual(yield* a.release("a", handle), "Released")
      }))
  }

  it.effect("an object that keeps changing makes release and break fail with Protocol, and grants nothing", () =>
    Effect.gen(function*() {
      const { a, b, handle, server } = yield* held
      server.fault = ({ method, request }) =>
        (method === "delete" || method === "insert") && /ifGenerationMatch=[^0]/.test(request.path)
          ? answer(problem(412, "conditionNotMet"))
          : undefined
      fails(yield* Effect.flip(a.release("a", handle)), "Protocol", "kept changing between")
      fails(yield* Effect.flip(b.breakLock("a", true)), "Protocol", "kept changing between")
      fails(yield* Effect.flip(b.breakLock("a", false)), "Protocol", "kept changing between")
      yield* pass(ttl + 3000)
      assert.deepStrictEqual(yield* b.tryAcquire("b"), { _tag: "Held", holders: [], retryAfter: Option.none() })
    }))
})
