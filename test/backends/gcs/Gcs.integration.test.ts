import { assert, describe, it } from "@effect/vitest"
import { Duration, Effect, Fiber, Option, Stream } from "effect"
import { Lock, LockBackend, withLock } from "effect-lock"
import { HttpClient } from "effect/http"
import * as Gcs from "../../../src/layers/Gcs.ts"
import { granted, holderOf, tokenOf } from "../../support/backends/operations.ts"
import { immediately } from "../../support/immediately.ts"
import { GcsServer } from "../../support/servers/GcsServer.ts"
import { budget, open, operations, pass, ttl } from "./gcsLocks.ts"

const grace = 2000
const hour = 3_600_000

/** An expired lock of "a" that no other process has read yet. */
const expired = (options: Partial<Gcs.Options> = {}) =>
  Effect.gen(function*() {
    const server = new GcsServer()
    const a = yield* open(server, options)
    const first = yield* a.acquire("a")
    yield* pass(ttl + grace + 1000)
    server.methods()
    return { server, a, first }
  })

/**
 * The requests that overwrite a lock. A helper object is written first to learn the server's time, and then removed.
 */
const overwrites = ["insert", "insert", "delete"]

describe("requests", () => {
  const acquisitions = (onRelease: "delete" | "keep") =>
    Effect.gen(function*() {
      const server = new GcsServer()
      const a = yield* open(server, { onRelease })
      const b = yield* open(server, { onRelease })
      const count: Record<string, ReadonlyArray<string>> = {}
      const { handle } = yield* a.acquire("a")
      count["free"] = server.methods()
      yield* b.tryAcquire("b")
      count["held"] = server.methods()
      yield* b.tryAcquire("b")
      count["polled"] = server.methods()
      const renewed = yield* a.renew("a", handle)
      assert(renewed._tag === "Renewed")
      count["renewed"] = server.methods()
      yield* a.release("a", renewed.handle)
      count["released"] = server.methods()
      yield* b.tryAcquire("b")
      count["polled and free"] = server.methods()
      yield* pass(ttl + grace + 1000)
      yield* a.tryAcquire("c")
      count["expired"] = server.methods()
      yield* pass(ttl + grace - 1000)
      assert.strictEqual(holderOf(yield* b.tryAcquire("d")), "c")
      server.methods()
      yield* pass(2000)
      yield* b.tryAcquire("d")
      count["polled and expired"] = server.methods()
      return count
    })

  it.effect("taking a free lock, a poll, a renewal and a release take one request each", () =>
    Effect.gen(function*() {
      assert.deepStrictEqual(yield* acquisitions("delete"), {
        free: ["insert"],
        held: ["insert", "get"],
        polled: ["get"],
        renewed: ["patch"],
        released: ["delete"],
        "polled and free": ["get", "insert"],
        expired: ["insert", "get", ...overwrites],
        "polled and expired": ["get", ...overwrites]
      })
    }))

  it.effect("with onRelease keep, taking a lock needs one more request, and a refusal one less", () =>
    Effect.gen(function*() {
      assert.deepStrictEqual(yield* acquisitions("keep"), {
        free: ["get", "insert"],
        held: ["get"],
        polled: ["get"],
        renewed: ["patch"],
        released: ["patch"],
        "polled and free": ["get", "insert"],
        expired: ["get", ...overwrites],
        "polled and expired": ["get", ...overwrites]
      })
    }))

  it.effect("a waiter only reads after its first attempt, until it gets the lock", () =>
    Effect.gen(function*() {
      const server = new GcsServer()
      const holder = yield* open(server)
      const { backend: service } = yield* open(server)
      const { handle } = yield* holder.acquire("holder", { ttl: hour })
      const waiting = yield* withLock("k").pipe(
        Effect.scoped,
        Effect.provideService(LockBackend, service),
        Effect.forkChild(immediately)
      )
      yield* pass("1 minute")
      const polls = server.methods()
      assert.deepStrictEqual(polls.slice(0, 3), ["insert", "insert", "get"])
      assert.isAbove(polls.length, 10)
      assert.isTrue(polls.slice(3).every((method) => method === "get"), polls.join())
      yield* holder.release("holder", handle)
      server.methods()
      yield* pass("10 seconds")
      yield* Fiber.join(waiting)
      assert.deepStrictEqual(server.methods(), ["get", "insert", "delete"])
    }))

  it.effect("requests carry their conditions, the field list, noAcl and the paying project", () =>
    Effect.gen(function*() {
      const server = new GcsServer()
      server.settings.requesterPays = true
      const a = yield* open(server, { userProject: "payer", objectPrefix: "app/", namespace: "N s" })
      const { handle } = yield* a.acquire("a")
      const renewed = yield* a.renew("a", handle)
      assert(renewed._tag === "Renewed")
      yield* a.inspect()
      yield* Stream.runCollect(a.backend.list!(""))
      const { generation, name } = server.object
      assert.strictEqual(name, "app/n-%4E%20s/l-k")
      yield* a.release("a", renewed.handle)
      const requests = server.requests.map(({ method, request }) =>
        [method, new URL(request.path, "http://s").searchParams] as const
      )
      for (const [method, query] of requests) {
        assert.strictEqual(query.get("userProject"), "payer", method)
        if (method === "delete") continue
        assert.strictEqual(query.get("projection"), "noAcl", method)
        assert.include(query.get("fields"), "metageneration", method)
      }
      const conditions = requests.map(([method, query]) => [
        method,
        query.get("ifGenerationMatch")
      ])
      assert.deepStrictEqual(conditions, [
        ["insert", "0"],
        ["patch", generation],
        ["get", null],
        ["list", null],
        ["list", null],
        ["delete", generation]
      ])
      const tokens = server.requests.flatMap(({ request }) => request.headers["x-goog-gcs-idempotency-token"] ?? [])
      assert.strictEqual(new Set(tokens).size, 3, "a fresh idempotency token for each change")
    }))
})

describe("expiry by the server's clock", () => {
  for (const skew of [-hour, 0, hour]) {
    it.effect(`a lease expires its ttl and two seconds after the last renewal if that clock is ${skew / hour} hours off`, () =>
      Effect.gen(function*() {
        const server = new GcsServer({ skew: skew + 2 * hour })
        const a = yield* open(server)
        const b = yield* open(server)
        const { handle } = yield* a.acquire("a")
        yield* pass(6000)
        assert.strictEqual((yield* a.renew("a", handle))._tag, "Renewed")
        yield* pass(ttl + grace - 1)
        const refusal = yield* b.tryAcquire("b")
        assert.strictEqual(holderOf(refusal), "a")
        assert(refusal._tag === "Held")
        // `Date` is behind by up to a second, never ahead.
        const remainingMillis = Duration.toMillis(Option.getOrThrow(refusal.retryAfter))
        assert.isTrue(remainingMillis > 0 && remainingMillis <= 1000, `${remainingMillis} ms`)
        yield* pass(1000)
        yield* b.acquire("b")
        assert.deepStrictEqual(yield* a.renew("a", handle), { _tag: "Lost", reason: "Taken" })
      }))
  }

  it.effect("without a Date header, a lease must be observed for its ttl", () =>
    Effect.gen(function*() {
      const { server } = yield* expired()
      const b = yield* open(server)
      server.settings.dates = false
      assert.strictEqual(holderOf(yield* b.tryAcquire("b")), "a")
      yield* pass(ttl + grace - 1)
      assert.strictEqual(holderOf(yield* b.tryAcquire("b")), "a")
      yield* pass(1)
      yield* b.acquire("b")
    }))
})

describe("expiry by observation, on an endpoint that is not Google's", () => {
  it.effect("a lease expires when it was observed for its ttl and two seconds, whatever the server's clock shows", () =>
    Effect.gen(function*() {
      const { server } = yield* expired({ expiry: undefined })
      const b = yield* open(server, { expiry: undefined })
      yield* pass(hour / 2)
      assert.strictEqual(holderOf(yield* b.tryAcquire("b")), "a")
      yield* pass(ttl + grace - 1)
      const refusal = yield* b.tryAcquire("another")
      assert(refusal._tag === "Held")
      assert.deepStrictEqual(refusal.retryAfter, Option.some(Duration.millis(1)))
      // A process that reads the lease for the first time must observe it for as long.
      const c = yield* open(server, { expiry: undefined })
      yield* pass(1)
      assert.strictEqual(holderOf(yield* c.tryAcquire("c")), "a")
      yield* b.acquire("b")
    }))

  it.effect("inspect and list show a lease for as long as it refuses other callers", () =>
    Effect.gen(function*() {
      const { server } = yield* expired({ expiry: undefined })
      const b = yield* open(server, { expiry: undefined })
      const shown = Effect.all([b.inspect(), Stream.runCollect(b.backend.list!(""))])
      const count = Effect.map(shown, ([holders, keys]) => [holders.length, keys.length])
      assert.deepStrictEqual(yield* count, [1, 1])
      assert.strictEqual(holderOf(yield* b.tryAcquire("b")), "a")
      yield* pass(ttl + grace - 1)
      assert.deepStrictEqual(yield* count, [1, 1])
      yield* pass(1)
      assert.deepStrictEqual(yield* count, [0, 0])
      yield* b.acquire("b")
    }))

  it.effect("a lease that is renewed never expires", () =>
    Effect.gen(function*() {
      const server = new GcsServer()
      const a = yield* open(server, { expiry: undefined })
      const b = yield* open(server, { expiry: undefined })
      let { handle } = yield* a.acquire("a")
      for (let round = 0; round < 6; round++) {
        assert.strictEqual(holderOf(yield* b.tryAcquire("b")), "a")
        yield* pass(9000)
        const renewed = yield* a.renew("a", handle)
        assert(renewed._tag === "Renewed")
        handle = renewed.handle
      }
    }))
})

describe("races between two operations", () => {
  it.effect("of two takeovers at metageneration 1, the second does not overwrite the first", () =>
    Effect.gen(function*() {
      const { server } = yield* expired()
      const b = yield* open(server)
      const c = yield* open(server)
      assert.strictEqual(server.object.metageneration, "1")
      // c sees the stale lock, and before its write arrives, b sees it and takes it: metageneration 1 again.
      let inserts = 0
      server.fault = ({ method, request }) =>
        method === "insert" && request.body.includes("\"owner\":\"c\"") && ++inserts === 2
          ? { _tag: "Meanwhile", effect: Effect.map(b.tryAcquire("b"), granted) }
          : undefined
      assert.strictEqual(holderOf(yield* c.tryAcquire("c")), "b")
      assert.strictEqual(inserts, 2)
      assert.strictEqual((yield* c.inspect())[0]?.ownerId, "b")
    }))

  it.effect("a renewal that arrives before the takeover wins", () =>
    Effect.gen(function*() {
      const { a, first, server } = yield* expired()
      const b = yield* open(server)
      let renewed = false
      let inserts = 0
      const renewal = Effect.map(a.renew("a", first.handle), ({ _tag }) => {
        renewed = _tag === "Renewed"
      })
      server.fault = ({ method }) =>
        method === "insert" && ++inserts === 2 ? { _tag: "Meanwhile", effect: renewal } : undefined
      assert.strictEqual(holderOf(yield* b.tryAcquire("b")), "a")
      assert.isTrue(renewed)
    }))

  it.effect("a renewal that arrives after the takeover returns Lost, and does not touch the successor", () =>
    Effect.gen(function*() {
      const { a, first, server } = yield* expired()
      const b = yield* open(server)
      server.failNext("patch", { _tag: "Meanwhile", effect: Effect.map(b.tryAcquire("b"), granted) })
      assert.deepStrictEqual(yield* a.renew("a", first.handle), { _tag: "Lost", reason: "Taken" })
      assert.strictEqual(server.object.metageneration, "1")
    }))

  it.effect("a caller does not take over a lease that was renewed after its read", () =>
    Effect.gen(function*() {
      const { a, first, server } = yield* expired()
      const b = yield* open(server)
      // The holder renews between b's read and its write. Only the metageneration shows it.
      let inserts = 0
      const { generation } = server.object
      server.fault = ({ method }) =>
        method === "insert" && ++inserts === 2
          ? { _tag: "Meanwhile", effect: a.renew("a", first.handle) }
          : undefined
      assert.strictEqual(holderOf(yield* b.tryAcquire("b")), "a")
      assert.strictEqual(server.object.generation, generation)
      assert.strictEqual(server.object.metageneration, "2")
    }))

  it.effect("a late release does not free the successor", () =>
    Effect.gen(function*() {
      const { a, first, server } = yield* expired()
      const b = yield* open(server)
      server.failNext("delete", { _tag: "Meanwhile", effect: Effect.map(b.tryAcquire("b"), granted) })
      assert.strictEqual(yield* a.release("a", first.handle), "NotHeld")
      assert.strictEqual((yield* b.inspect())[0]?.ownerId, "b")
    }))

  it.effect("a caller creates the lock again if it is released between the refused create and the read", () =>
    Effect.gen(function*() {
      const server = new GcsServer()
      const a = yield* open(server)
      const b = yield* open(server)
      const { handle } = yield* a.acquire("a")
      server.methods()
      server.failNext("get", { _tag: "Meanwhile", effect: a.release("a", handle) })
      yield* b.acquire("b")
      assert.deepStrictEqual(server.methods(), ["insert", "get", "delete", "insert"])
    }))

  it.effect("a late renewal does not revive a released lock whose object is kept", () =>
    Effect.gen(function*() {
      const server = new GcsServer()
      const a = yield* open(server, { onRelease: "keep" })
      const b = yield* open(server, { onRelease: "keep" })
      const { handle } = yield* a.acquire("a")
      yield* a.release("a", handle)
      assert.deepStrictEqual(yield* a.renew("a", handle), { _tag: "Lost", reason: "Gone" })
      assert.deepStrictEqual(yield* b.inspect(), [])
      yield* b.acquire("b")
    }))
})

describe("fencing tokens", () => {
  it.effect("the tokens of a kept object grow although generations go back", () =>
    Effect.gen(function*() {
      const server = new GcsServer({ skew: hour })
      const a = yield* open(server, { onRelease: "keep" })
      let last = 0n
      for (const generation of ["7000", "9", "8000", "1", "2"]) {
        const grant = yield* a.acquire(generation)
        // The service could have chosen this generation: it only promises that they differ.
        server.object.generation = generation
        const shownToken = Option.getOrThrow((yield* a.inspect())[0]!.fencingToken)
        assert.isTrue(shownToken > last, `${shownToken} after ${last}`)
        last = shownToken
        assert.strictEqual(yield* a.release(generation), "Released")
        assert.isDefined(grant.handle)
      }
    }))

  it.effect("tokens grow across takeovers although generations go back", () =>
    Effect.gen(function*() {
      const server = new GcsServer()
      const a = yield* open(server)
      yield* a.acquire("a")
      server.object.generation = "999999999999999999"
      yield* pass(hour)
      const next = yield* a.tryAcquire("b")
      assert.strictEqual(tokenOf(next), 1_000_000_000_000_000_000n * 1024n)
      assert.deepStrictEqual((yield* a.inspect())[0]?.fencingToken, Option.some(tokenOf(next)))
    }))

  it.effect("the fencing grade is conditional, and strict where objects are kept", () =>
    Effect.gen(function*() {
      const server = new GcsServer()
      assert.strictEqual((yield* open(server)).backend.capabilities.fencing.grade, "conditional")
      assert.strictEqual((yield* open(server, { onRelease: "keep" })).backend.capabilities.fencing.grade, "strict")
    }))
})

describe("a cooldown", () => {
  for (const onRelease of ["delete", "keep"] as const) {
    it.effect(`a cooldown starts once, whatever is sent late or again (onRelease: ${onRelease})`, () =>
      Effect.gen(function*() {
        const server = new GcsServer()
        const a = yield* open(server, { onRelease })
        const b = yield* open(server, { onRelease })
        const first = yield* a.acquire("a", { metadata: { job: "x" } })
        const close = a.release("a", first.handle, { closedFor: Duration.minutes(1) })
        // A renewal is in flight when the cooldown starts.
        server.failNext("insert", { _tag: "Meanwhile", effect: a.renew("a", first.handle) })
        assert.strictEqual(yield* close, "Released")
        yield* pass(40_000)
        assert.strictEqual(yield* close, "Released")
        assert.deepStrictEqual(yield* a.renew("a", first.handle), { _tag: "Lost", reason: "Taken" })
        assert.strictEqual(yield* a.release("a", first.handle), "NotHeld")
        yield* pass(19_000)
        const [holder] = yield* b.inspect()
        assert.deepInclude(holder, { ownerId: "closed:a", fencingToken: first.fencingToken, metadata: { job: "x" } })
        assert.strictEqual(holderOf(yield* b.tryAcquire("b")), "closed:a")
        yield* pass(1000 + grace + 1000)
        assert.isTrue(tokenOf(yield* b.tryAcquire("b")) > tokenOf(first))
      }))
  }

  it.effect("the backend has no cooldowns when leases expire by observation", () =>
    Effect.gen(function*() {
      const server = new GcsServer()
      assert.isTrue((yield* open(server)).backend.capabilities.closes)
      assert.isFalse((yield* open(server, { expiry: "observed" })).backend.capabilities.closes)
    }))
})

describe("an operator", () => {
  it.effect("a drained lease keeps its current expiry, also if its holder renews at the same moment", () =>
    Effect.gen(function*() {
      const server = new GcsServer()
      const a = yield* open(server)
      const b = yield* open(server)
      const first = yield* a.acquire("a")
      yield* pass(4000)
      server.failNext("insert", { _tag: "Meanwhile", effect: a.renew("a", first.handle) })
      assert.strictEqual(yield* b.breakLock("a", false), "Draining")
      const requests = ["get", "insert", "patch", "insert", "delete", "get", ...overwrites]
      assert.deepStrictEqual(server.methods().slice(1), requests)
      assert.strictEqual(yield* b.breakLock("a", false), "Draining")
      const [holder] = yield* b.inspect()
      assert.deepStrictEqual(holder?.fencingToken, first.fencingToken)
      assert.deepStrictEqual(yield* a.renew("a", first.handle), { _tag: "Lost", reason: "Gone" })
      assert.strictEqual(holderOf(yield* a.tryAcquire("a")), "a")
      yield* pass(ttl + grace - 1)
      assert.strictEqual(holderOf(yield* b.tryAcquire("b")), "a")
      yield* pass(1001)
      assert.isTrue(tokenOf(yield* b.tryAcquire("b")) > tokenOf(first))
    }))

  it.effect("a drained lease keeps its current expiry, although the object is rewritten", () =>
    Effect.gen(function*() {
      const server = new GcsServer()
      const a = yield* open(server)
      const b = yield* open(server)
      yield* a.acquire("a")
      yield* pass(6000)
      assert.strictEqual(yield* b.breakLock("a", false), "Draining")
      yield* pass(ttl + grace - 6000 - 1)
      assert.strictEqual(holderOf(yield* b.tryAcquire("b")), "a")
      yield* pass(1001)
      yield* b.acquire("b")
    }))

  it.effect("with expiry by observation, a drained lease lasts its ttl from the drain", () =>
    Effect.gen(function*() {
      const server = new GcsServer()
      const a = yield* open(server, { expiry: "observed" })
      const b = yield* open(server, { expiry: "observed" })
      yield* a.acquire("a")
      yield* pass(6000)
      // The server's clock may show any time.
      const { now } = server.settings
      server.settings.now = () => now() + hour
      assert.strictEqual(yield* b.breakLock("a", false), "Draining")
      assert.strictEqual(server.object.metadata["ttl"], String(ttl))
      assert.strictEqual(holderOf(yield* b.tryAcquire("b")), "a")
      yield* pass(ttl + grace)
      yield* b.acquire("b")
    }))

  it.effect("break returns NotHeld for an expired lease, and if another owner id holds the lock by now", () =>
    Effect.gen(function*() {
      const { a, server } = yield* expired()
      assert.strictEqual(yield* a.breakLock("a", true), "NotHeld")
      yield* a.acquire("b")
      assert.strictEqual(yield* a.breakLock("a", true), "NotHeld")
      server.failNext("delete", {
        _tag: "Meanwhile",
        effect: Effect.andThen(a.release("b"), Effect.map(a.tryAcquire("c"), granted))
      })
      assert.strictEqual(yield* a.breakLock("b", true), "NotHeld")
      assert.strictEqual((yield* a.inspect())[0]?.ownerId, "c")
    }))

  it.effect("list returns the locks of many pages", () =>
    Effect.gen(function*() {
      const server = new GcsServer()
      const a = yield* open(server, { objectPrefix: "p/" })
      const keys = Array.from({ length: 450 }, (_, index) => `key-${String(index).padStart(3, "0")}`)
      keys.push("é".repeat(200))
      yield* Effect.forEach(keys, (key) => a.tryAcquire(key, { key }), { concurrency: 50 })
      const found = yield* Stream.runCollect(a.backend.list!(""))
      assert.deepStrictEqual(found.map(({ key }) => key).sort(), keys.sort())
      const some = yield* Stream.runCollect(a.backend.list!("key-44"))
      assert.lengthOf(some, 10)
      yield* pass(hour)
      assert.deepStrictEqual(yield* Stream.runCollect(a.backend.list!("")), [])
    }))
})

describe("other objects in the bucket", () => {
  it.effect("foreign objects hide no lock from list", () =>
    Effect.gen(function*() {
      const server = new GcsServer()
      const a = yield* open(server)
      yield* a.acquire("a")
      const lock = server.object
      const strays: ReadonlyArray<unknown> = [
        {},
        null,
        "n-/l-x",
        { name: "n-/l-x" },
        { ...lock, name: "n-/l-x", generation: 7 },
        { ...lock, name: "n-/l-x", metadata: { state: 1 } },
        { ...lock, name: "n-/l-x", metadata: { ...lock.metadata, ttl: "soon" } },
        { ...lock, name: "n-/l-%zz" }
      ]
      const body = JSON.stringify({ items: strays.flatMap((stray) => [stray, lock]) })
      server.fault = () => ({ _tag: "Answer", reply: { status: 200, headers: {}, body }, applied: false })
      const keys = yield* Stream.runCollect(a.backend.list!("k"))
      assert.isAtLeast(keys.length, strays.length)
      assert.deepStrictEqual(new Set(keys.map(({ key }) => key)), new Set(["k"]))
    }))
})

describe("a program", () => {
  it.effect("a program locks in a gs:// location, keeps the lock for ten minutes, and leaves no object", () =>
    Effect.gen(function*() {
      const server = new GcsServer()
      const layer = Gcs.layer({ bucket: "gs://locks/app/", endpoint: "http://127.0.0.1:1" })
      const program = Effect.gen(function*() {
        const lease = yield* withLock("nightly")
        assert.strictEqual(server.object.name, "app/n-/l-nightly")
        yield* pass("10 minutes")
        yield* lease.check
        assert.lengthOf(yield* Lock.inspect("nightly"), 1)
        assert.isAbove(Number(server.object.metageneration), 20)
      })
      yield* program.pipe(
        Effect.scoped,
        Effect.provide(layer),
        Effect.provideService(HttpClient.HttpClient, server.client)
      )
      assert.strictEqual(server.data.objects.size, 0)
    }))

  it.effect("all callers are served under the limit of one change per second and object", () =>
    Effect.gen(function*() {
      const server = new GcsServer()
      server.settings.limited = true
      const first = yield* open(server)
      const second = yield* open(server)
      const served: Array<number> = []
      const workers = Array.from({ length: 6 }, (_, index) =>
        Effect.sync(() => served.push(index)).pipe(
          Lock.guard("k"),
          Effect.provideService(LockBackend, index % 2 === 0 ? first.backend : second.backend)
        ))
      const all = yield* Effect.forkChild(Effect.all(workers, { concurrency: "unbounded" }))
      for (let second = 0; second < 240 && all.pollUnsafe() === undefined; second++) yield* pass(1000)
      yield* Fiber.join(all)
      assert.deepStrictEqual(served.toSorted(), [0, 1, 2, 3, 4, 5])
      assert.strictEqual(server.data.objects.size, 0)
    }))
})

describe("unusual requests", () => {
  it.effect("a renewal with a longer ttl writes only on the version that it read", () =>
    Effect.gen(function*() {
      const server = new GcsServer()
      const a = yield* open(server)
      const b = yield* open(server)
      const first = yield* a.acquire("a")
      server.methods()
      server.failNext("patch", { _tag: "Meanwhile", effect: a.renew("a", first.handle) })
      const longer = yield* a.renew("a", first.handle, { ttl: 20_000 })
      assert(longer._tag === "Renewed")
      assert.deepStrictEqual(longer.grantedTtl, Duration.seconds(20))
      assert.deepStrictEqual(server.methods(), ["get", "patch", "patch", "get", "patch"])
      yield* pass(20_000)
      assert.strictEqual(holderOf(yield* b.tryAcquire("b")), "a")
    }))

  it.effect("a foreign handle neither renews nor releases, and sends no request", () =>
    Effect.gen(function*() {
      const server = new GcsServer()
      const a = yield* open(server)
      const { handle } = yield* a.acquire("a")
      server.methods()
      for (const foreign of ["", "x", "1.2.3", handle.replace(/a$/, "b")]) {
        assert.deepStrictEqual(yield* a.renew("a", foreign), { _tag: "Lost", reason: "Taken" })
        assert.strictEqual(yield* a.release("a", foreign), "NotHeld")
      }
      assert.strictEqual(yield* a.release("b", handle), "NotHeld")
      assert.deepStrictEqual(server.methods(), [])
    }))

  it.effect("an attempt after its owner id was released is refused without a request", () =>
    Effect.gen(function*() {
      const server = new GcsServer()
      const { release, tryAcquire } = operations((yield* open(server)).backend)
      yield* release("a")
      server.methods()
      assert.deepStrictEqual(yield* tryAcquire("a"), { _tag: "Held", holders: [], retryAfter: Option.none() })
      assert.deepStrictEqual(server.methods(), [])
      assert.isAbove(Duration.toMillis(budget), 0)
    }))
})
