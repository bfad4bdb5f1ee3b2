/**
 * The decoders of server replies and files either return a valid value or reject the input. They never throw.
 */
import { assert, describe, it } from "@effect/vitest"
import { Clock, Context, Duration, Effect, Exit, Option, Result, Schema, Scope, Stream } from "effect"
import * as etcdFailure from "../../../src/backends/etcd/errors.ts"
import * as etcdRecord from "../../../src/backends/etcd/record.ts"
import * as fileListing from "../../../src/backends/file/fileNames.ts"
import * as fileRecord from "../../../src/backends/file/record.ts"
import * as gcsFailure from "../../../src/backends/gcs/errors.ts"
import * as gcsRecord from "../../../src/backends/gcs/record.ts"
import * as gcsRenewal from "../../../src/backends/gcs/renew.ts"
import * as kubernetesFailure from "../../../src/backends/kubernetes/errors.ts"
import * as kubernetesLease from "../../../src/backends/kubernetes/readLease.ts"
import * as memcachedRecord from "../../../src/backends/memcached/record.ts"
import * as memcachedReply from "../../../src/backends/memcached/replyParser.ts"
import type { RedisClient } from "../../../src/backends/redis/connection/client.ts"
import * as redisFailure from "../../../src/backends/redis/errors.ts"
import { EvictionCheck } from "../../../src/backends/redis/evictionCheck.ts"
import * as redisKeys from "../../../src/backends/redis/keys.ts"
import * as redisListing from "../../../src/backends/redis/list.ts"
import * as redisLocks from "../../../src/backends/redis/operations.ts"
import * as redisRecord from "../../../src/backends/redis/record.ts"
import { status as redisStatus } from "../../../src/backends/redis/status.ts"
import { Reservations } from "../../../src/backends/redis/waiting/reservations.ts"
import * as quorumHolder from "../../../src/backends/redlock/holder.ts"
import * as redlockNode from "../../../src/backends/redlock/redisNode.ts"
import { isPart } from "../../../src/internal/common/contract/parts.ts"
import { statusOf } from "../../../src/internal/lock/inspecting/status.ts"
import type { BackendReason } from "../../../src/LockError.ts"
import { Status } from "../../../src/Status.ts"
import {
  corrupted,
  corruptedJson,
  count,
  Draw,
  garbled,
  isPolluted,
  key,
  metadata,
  namespace,
  sampleLabel,
  text,
  values
} from "../../support/corpus.ts"
import { assertHolder } from "./assertions.ts"

const draws = (salt: number, see: (draw: Draw) => void, maxCount = count): void => {
  const draw = new Draw(salt)
  for (let left = maxCount; left > 0; left--) see(draw)
  assert.isFalse(isPolluted(), "a built-in prototype was polluted")
}

const same = (one: unknown, other: unknown, about: string): void => {
  if (one !== other) assert.fail(`${about}: ${String(one)} instead of ${String(other)}`)
}

/** Asserts that a reason is safe to print: short, and without control characters. */
const assertReason = (reason: BackendReason): void => {
  if (typeof reason.detail !== "string" || reason.detail.length > 1500 || /\p{Cc}/u.test(reason.detail)) {
    assert.fail(`${reason._tag}: ${JSON.stringify(reason.detail)}`)
  }
}

describe(`file (${sampleLabel})`, () => {
  const record = (draw: Draw): fileRecord.FileRecord => ({
    v: 1,
    namespace: namespace(draw),
    key: key(draw),
    ownerId: text(draw),
    ttl: 1 + draw.below(1_000_000),
    acquiredAt: draw.below(2 ** 31),
    pid: draw.below(65_536),
    host: text(draw, 3),
    bootId: text(draw, 3),
    pidNs: text(draw, 3),
    startTime: text(draw, 3),
    metadata: metadata(draw)
  })

  it("decoding an encoded record returns the original", () =>
    draws(20, (draw) => {
      const written = record(draw)
      const found = fileRecord.decode(fileRecord.encode(written))
      assert.strictEqual(found._tag, "Record")
      if (found._tag === "Record") assert.deepStrictEqual(found.record, written)
    }, count / 20))

  it("a corrupted record decodes as Damaged, another version or a valid record, and its holder can be printed", () =>
    draws(21, (draw) => {
      const found = fileRecord.decode(corruptedJson(draw, record(draw)))
      assertHolder(fileRecord.holderOf(found, "0000000000000001", Option.none()))
    }, count / 5))

  it("the parsers of listings and handles accept only well-formed generations and ttls", () =>
    draws(22, (draw) => {
      const generation = String(draw.below(2 ** 31)).padStart(draw.of([16, 16, 16, 15, 17]), "0")
      const own = draw.of(["g", "b", "x", "t"]) + generation + draw.of(["", "", "-5", "-", "-9999999999999999", "\n"])
      const names = [own, garbled(draw, own), text(draw), "__proto__"]
      const { broken, drained, generations, lengthened } = fileListing.parse(names)
      for (const each of [...generations, ...drained, ...broken, ...lengthened.map(({ generation }) => generation)]) {
        same(/^\d{16}$/.test(each), true, each)
      }
      for (const { ttl } of lengthened) same(Number.isSafeInteger(ttl), true, "ttl")
      const handle = fileListing.parseHandle(garbled(draw, `${generation}.1000.${text(draw)}`))
      if (handle !== undefined) {
        same(/^\d{16}$/.test(handle.generation) && Number.isSafeInteger(handle.ttl), true, "handle")
      }
    }))
})

describe(`redis (${sampleLabel})`, () => {
  it("decoding an encoded record returns the original", () =>
    draws(30, (draw) => {
      const owner = text(draw)
      const data = metadata(draw)
      const holder = redisRecord.holderOf(`1|${redisKeys.escapeOwner(owner)}|7|8000|h|${JSON.stringify(data)}`, 5)
      assert(holder !== undefined)
      same(holder.ownerId, owner, "owner")
      assert.deepStrictEqual(holder.metadata, data)
    }, count / 20))

  it("decoding an encoded part returns the original", () =>
    draws(34, (draw) => {
      const limit = draw.of([1, 2, 5, 999_999, 1_000_000])
      const part = { permits: draw.of([1, limit]), limit }
      const data = metadata(draw)
      const holder = redisRecord.holderOf(`1|o|7|8000|w|${redisRecord.withPart(part, JSON.stringify(data))}`, 5)
      assert.deepStrictEqual([holder?.part, holder?.metadata], [part, data])
    }, count / 20))

  it("the decoder drops an invalid part", () =>
    draws(35, (draw) => {
      const number = () => draw.of([0, 1, 5, 1_000_001, -1, "007", 1.5, draw.of(values)])
      const whole = `1|o|7|8000|h|${String(number())} of ${String(number())} {}`
      const { part } = redisRecord.holderOf(draw.chance(0.2) ? garbled(draw, whole) : whole, 5) ?? {}
      same(part === undefined || isPart(part), true, whole)
    }, count / 20))

  it("a corrupted record decodes to a valid holder or to none", () =>
    draws(31, (draw) => {
      const whole = `1|${text(draw)}|${String(draw.of(values))}|${String(draw.of(values))}|h|${
        corruptedJson(draw, metadata(draw))
      }`
      const given = draw.chance(0.2) ? draw.of(values) : draw.chance(0.5) ? garbled(draw, whole) : whole
      const holder = redisRecord.holderOf(given, draw.of(values))
      if (holder !== undefined) assertHolder(holder)
    }, count / 5))

  it("a name from the server maps to a key only if that key is stored under the name", () =>
    draws(32, (draw) => {
      const prefix = draw.of(["", "app:", "*", "{"])
      const names = redisKeys.make(namespace(draw), prefix)
      const record = prefix + names.keysOf(key(draw)).record
      const given = draw.chance(0.7) ? garbled(draw, record) : record
      const found = names.keyOf(given)
      if (found !== undefined) same(prefix + names.keysOf(found).record, given, "record")
    }))

  it("a driver's error becomes a reason that does not quote its message", () =>
    draws(33, (draw) => {
      const code = draw.of(["ERR", "NOAUTH", "WRONGPASS", "MOVED", "ASK", "LOADING", "BUSY", "OOM", "XYZ", "", "err"])
      const message = `${code} canary ${text(draw)}`
      const error = draw.of<unknown>([
        new Error(message),
        Object.assign(new Error(message), { code: "ECONNREFUSED" }),
        { message },
        message,
        null,
        draw.of(values)
      ])
      const reason = redisFailure.reasonOf(error, "host:1")
      assertReason(reason)
      same(reason.detail.includes("canary"), false, reason.detail)
    }, count / 10))
})

/** A client that gets all its replies from `answer`. */
const client = (answer: (words: ReadonlyArray<string>) => unknown): RedisClient => {
  const one: RedisClient = {
    endpoint: "127.0.0.1:1",
    kind: "standalone",
    keyPrefix: "",
    isReady: () => true,
    connections: () => 1,
    run: () => Effect.sync(() => answer([])),
    command: (name, args) => Effect.sync(() => answer([name, ...args])),
    subscribe: () => Effect.void,
    resends: () => 0,
    resubscribe: () => {},
    subscriptionError: undefined,
    masters: () => [one]
  }
  return one
}

describe("redis: replies to scripts", () => {
  const names = redisKeys.make("", "")
  const callWith = (answer: unknown) => {
    const given = client(() => answer)
    const server = {
      client: given,
      names,
      clock: Context.get(Context.empty(), Clock.Clock)
    }
    const self = {
      ...server,
      check: new EvictionCheck(given, true),
      restartGuard: undefined,
      inbox: undefined,
      reservations: new Reservations(server),
      scope: Scope.makeUnsafe()
    }
    const about = { key: "k", ownerId: "o", budget: Duration.seconds(1), ttl: Duration.seconds(1) }
    const part = { permits: 1, limit: 2 }
    return {
      acquirePart: redisLocks.tryAcquire(self, { ...about, part, metadata: {}, willWait: false }),
      renewPart: redisLocks.renew(self, { ...about, part, handle: "7" }),
      releasePart: redisLocks.release(self, { ...about, part, handle: Option.none(), unanswered: false }),
      acquire: redisLocks.tryAcquire(self, { ...about, metadata: {}, willWait: false }),
      renew: redisLocks.renew(self, { ...about, handle: "7" }),
      release: redisLocks.release(self, { ...about, handle: Option.none(), unanswered: false }),
      break: redisLocks.breakLock(self, { ...about, now: true }),
      status: redisStatus(self, about)
    }
  }

  it("a reply that only resembles a number fails with Protocol", () => {
    const nearly = [true, false, null, undefined, [1], [0], ["1"], "", " 1", "01", "1.0", "-0", "0x1", 1.5, 1n, {}, [
      []
    ]]
    for (const answer of nearly) {
      for (const [verb, effect] of Object.entries(callWith(answer))) {
        const exit = Effect.runSyncExit<unknown, BackendReason>(effect)
        const error = Exit.findErrorOption(exit)
        if (Option.isNone(error) || error.value._tag !== "Protocol") {
          assert.fail(`${verb}: ${String(exit)}, of ${JSON.stringify(String(answer))}`)
        }
      }
    }
  })

  it("a refused caller sleeps until the first part ends, or until the last one ends if the first time is invalid", () => {
    const record = `1|%shared|9|8|s|{"permits":"2 of 2"}`
    const retryAfter = (soonest: unknown) => {
      const reply = Effect.runSync(callWith([0, 900, record, 0, soonest]).acquirePart)
      assert(reply._tag === "Held")
      return Duration.toMillis(Option.getOrThrow(reply.retryAfter))
    }
    assert.deepStrictEqual([7, "7", -1, null, "x", 1.5, [7]].map(retryAfter), [7, 7, 900, 900, 900, 900, 900])
  })

  it("a status with one damaged value is rejected, or still fits the schema", () => {
    const good = ["1|a|7|8|h|{}", 900, "3 of 5", "2000", 1, "i|9|w|2 of 5 {}", "1000", "r|7|2|5"]
    const odd = [null, "", -1, 1.5, "9".repeat(16), [], {}, "0 of 0", "i|9|w|9 of 5 {", "i|9||", "r|7|0|0", "|||"]
    for (const at of good.keys()) {
      for (const value of odd) {
        const [record, left, sums, now, count, member, arrival, reserved] = (good as Array<unknown>).with(at, value)
        const answer = [[record, left], sums, [now, count, member, arrival], reserved]
        const reply = Effect.runSync(Effect.result(callWith(answer).status))
        const isSound = Result.isFailure(reply)
          ? ["Protocol", "Misconfigured"].includes(reply.failure._tag)
          : Schema.is(Status)(statusOf(reply.success))
        assert.isTrue(isSound, JSON.stringify(answer))
      }
    }
  })

  it("a number is accepted also if the client returns it as a string", () => {
    for (const one of [1, "1"]) {
      const verbs = callWith(one)
      assert.strictEqual(Effect.runSync(verbs.renew)._tag, "Renewed")
      assert.strictEqual(Effect.runSync(verbs.release), "Released")
      assert.strictEqual(Effect.runSync(verbs.break), "Draining")
    }
  })
})

describe("redis and redlock: SCAN", () => {
  const scans = (page: (cursor: string) => unknown): ReadonlyArray<Effect.Effect<number, BackendReason>> => {
    const given = client(([name, cursor]) => name === "SCAN" ? page(cursor!) : [])
    const clock = Context.get(Context.empty(), Clock.Clock)
    const server = { client: given, names: redisKeys.make("", ""), clock }
    return [
      Effect.map(Stream.runCollect(redisListing.list(server, "")), (held) => held.length),
      Effect.map(redlockNode.make(given, "").list("", 10), (held) => held.length)
    ]
  }
  const assertRefused = (page: (cursor: string) => unknown, because: RegExp) =>
    Effect.forEach(scans(page), (scan) =>
      Effect.map(Effect.flip(scan), (reason) => {
        assert.strictEqual(reason._tag, "Protocol")
        assert.match(reason.detail, because)
      }))

  it.effect("a listing fails with Protocol if the cursor repeats", () =>
    Effect.forEach([1, 2, 3, 7, 100], (length) =>
      // After a start that is not part of the circle.
      assertRefused(
        (cursor) => [String(Number(cursor) < 50 + length ? Number(cursor) + 1 : 51), []],
        /cursor repeats/
      )))

  it.effect("a listing fails with Protocol if the server returns too many names", () => {
    const names = Array.from({ length: 100_000 }, () => "x")
    return assertRefused((cursor) => [String(Number(cursor) + 1), names], /more than/)
  })

  it.effect("a listing fails with Protocol if the cursor or the names are malformed", () =>
    Effect.forEach(
      [["", []], ["-1", []], ["x", []], [1, []], [null, []], ["1".repeat(21), []], ["0", [1]], ["0", null], ["0"]],
      (page) => assertRefused(() => page, /answer/)
    ))

  it.effect("control: a listing of 3,000 pages that ends succeeds", () =>
    Effect.forEach(
      scans((cursor) => [cursor === "3000" ? "0" : String(Number(cursor) + 1), ["x"]]),
      (scan) => Effect.map(scan, (held) => assert.strictEqual(held, 0))
    ))
})

describe(`redlock (${sampleLabel})`, () => {
  const node = (answer: () => unknown) => {
    return redlockNode.make(client(answer), "")
  }
  const record = (draw: Draw) => `1|o|1|7|8.5|h|${JSON.stringify(metadata(draw))}`
  const good = (draw: Draw): unknown =>
    draw.of<unknown>([
      ["1000.5", "Ok", "7"],
      ["1000.5", "TooLow", "6"],
      ["1000.5", "TooHigh"],
      ["1000.5", "Held", 500, record(draw)],
      [500, record(draw)],
      "Ok",
      "Released",
      "# Server\r\nrun_id:abc\r\nuptime_in_seconds:5\r\n"
    ])

  it("a corrupted reply decodes to a valid value or fails with Protocol", () => {
    const draw = new Draw(40)
    let answer: unknown
    const one = node(() => answer)
    const take = { key: "k", ownerId: "o", attempt: 1, fence: 7, ttl: 1000, metadata: {}, mode: "propose" } as const
    for (let left = count / 10; left > 0; left--) {
      answer = draw.chance(0.8) ? corrupted(draw, good(draw)) : good(draw)
      const verbs = [
        one.take(take, 10),
        one.renew({ key: "k", ownerId: "o", fence: "7", ttl: 1000 }, 10),
        one.release({ key: "k", ownerId: "o", attempt: 1, tombstone: true }, 10),
        one.inspect("k", 10),
        one.identify(10)
      ]
      for (const verb of verbs) {
        const exit = Effect.runSyncExit(verb as Effect.Effect<unknown, BackendReason>)
        if (Exit.isFailure(exit)) {
          const error = Exit.findErrorOption(exit)
          if (Option.isNone(error) || error.value._tag !== "Protocol") {
            assert.fail(`${String(exit)}, of ${String(answer)}`)
          }
        } else {
          const value = exit.value as { readonly fence?: unknown } | undefined
          const fence = value?.fence
          if (fence !== undefined) same(Number.isSafeInteger(fence), true, `fence ${String(fence)}`)
        }
      }
    }
    assert.isFalse(isPolluted())
  })

  it("a record with a time beyond the range of dates gives a valid holder", () => {
    const record = { ownerId: "o", fence: 1, since: 9_007_199_254_740_991, remaining: 1, metadata: {} }
    assertHolder(quorumHolder.holderOf({ ownerId: "o", records: [record] }, 1))
  })

  it("a grant with a negative token is rejected", () => {
    const exit = Effect.runSyncExit(
      node(() => ["1000", "Ok", "-1"]).take(
        { key: "k", ownerId: "o", attempt: 1, fence: 7, ttl: 1000, metadata: {}, mode: "propose" },
        10
      )
    )
    assert.isTrue(Exit.isFailure(exit))
  })
})

describe(`etcd (${sampleLabel})`, () => {
  const decodeKeyValue = Schema.decodeUnknownOption(Schema.fromJsonString(etcdRecord.KeyValue))
  const base64 = (whole: string) => Buffer.from(whole).toString("base64")

  it("decoding an encoded record returns the original", () =>
    draws(50, (draw) => {
      const written = { ownerId: text(draw), since: draw.below(2 ** 31), metadata: metadata(draw) }
      const kv = { key: base64("k"), value: etcdRecord.valueOf(written), create_revision: "7", lease: "9" }
      const found = Effect.runSync(etcdRecord.read(kv))
      same(found.ownerId, written.ownerId, "owner")
      assert.deepStrictEqual(found.holder.metadata, written.metadata)
    }, count / 20))

  it("a corrupted record decodes to a valid holder, or fails with a printable reason", () =>
    draws(51, (draw) => {
      const value = corruptedJson(draw, { v: 1, ownerId: text(draw), since: 5, metadata: metadata(draw) })
      const kv = decodeKeyValue(
        corruptedJson(draw, { key: base64("k"), value: base64(value), create_revision: "7", lease: "9" })
      )
      if (Option.isNone(kv)) return
      same(typeof etcdRecord.keyOf(kv.value), "string", "key")
      const found = Effect.runSync(Effect.result(etcdRecord.read(kv.value)))
      if (Result.isSuccess(found)) assertHolder(found.success.holder)
      else assertReason(found.failure)
    }, count / 5))

  it("any error reply becomes a printable reason", () =>
    draws(52, (draw) => {
      const body = corruptedJson(draw, {
        code: draw.below(18),
        message: text(draw),
        error: { message: text(draw), code: 5 }
      })
      assertReason(etcdFailure.reasonOf(etcdFailure.statusOf(200 + draw.below(400), body)))
    }, count / 10))
})

describe(`memcached (${sampleLabel})`, () => {
  const record = (draw: Draw): memcachedRecord.MemcachedRecord => ({
    v: 1,
    namespace: namespace(draw),
    key: key(draw),
    ownerId: text(draw),
    grant: "g.1",
    since: draw.below(2 ** 31),
    metadata: metadata(draw)
  })

  it("an encoded record is one line, and records and handles decode to the original", () =>
    draws(60, (draw) => {
      const written = record(draw)
      const encoded = memcachedRecord.encodeRecord(written)
      same(/^\{[^\r\n]*\}$/.test(encoded), true, encoded)
      assert.deepStrictEqual(memcachedRecord.decodeRecord(encoded), Option.some(written))
      const handle = { session: "s.1", cas: "5", expiry: 9, grant: "g.1", ownerId: written.ownerId, text: encoded }
      if (written.ownerId === "") return
      assert.deepStrictEqual(
        memcachedRecord.decodeHandle(memcachedRecord.encodeHandle(handle), written.ownerId),
        handle
      )
    }, count / 20))

  it("a corrupted record decodes to a valid record or to none", () =>
    draws(61, (draw) => {
      const decoded = memcachedRecord.decodeRecord(corruptedJson(draw, record(draw)))
      if (Option.isSome(decoded)) assertHolder(memcachedRecord.holderOf(decoded.value, Option.none()))
      memcachedRecord.decodeHandle(garbled(draw, "s.1 5 9 g.1 o {}"), "o")
    }, count / 5))

  it("the parser returns one complete reply, asks for more bytes, or reports garbage", () =>
    draws(62, (draw) => {
      const line = draw.of([
        "HD c5 t9",
        "NS",
        "EN",
        "VA 2 c5 t9\r\n{}",
        "VA 99 c5\r\n{}",
        "MN",
        "STAT a b\r\nEND",
        "ERROR"
      ])
      const bytes = Buffer.from(
        garbled(draw, `${line}${draw.of(["\r\n", "\n", "", "\r\n\r\n"])}`),
        draw.of(["utf8", "latin1"])
      )
      const parsed = memcachedReply.parse(bytes, 0, draw.of(["Line", "Settings"]))
      if (parsed?._tag === "Garbage") same(/\p{Cc}/u.test(parsed.detail), false, parsed.detail)
      if (parsed?._tag !== "Reply") return
      same(parsed.end > 0 && parsed.end <= bytes.length, true, "end")
      const { reply } = parsed
      assertReason(memcachedReply.refusalOf(reply).reason)
      const cas = memcachedReply.flagOf(reply, "c")
      if (cas !== undefined) same(/[\s]/.test(cas), false, "cas")
    }))
})

describe(`kubernetes (${sampleLabel})`, () => {
  const note = kubernetesLease.annotation
  const lease = (draw: Draw) => ({
    metadata: {
      name: "n",
      uid: "u",
      resourceVersion: "7",
      labels: {},
      annotations: {
        [note.namespace]: namespace(draw),
        [note.key]: "k",
        [note.ownerId]: "o",
        [note.grant]: "g",
        [note.renewal]: "1",
        [note.fencingToken]: String(draw.of(values)),
        [note.serverTime]: draw.of(["2026-01-01T00:00:00.000000Z", String(draw.of(values))]),
        [note.metadata]: corruptedJson(draw, metadata(draw)),
        [note.draining]: draw.of(["g", "x"]),
        [note.dead]: corruptedJson(draw, { x: "2026-01-01T00:00:00Z" })
      }
    },
    spec: {
      holderIdentity: "o",
      leaseDurationSeconds: draw.of([5, 5, -1, 0, 2 ** 31]),
      acquireTime: draw.of(["2026-01-01T00:00:00.000000Z", String(draw.of(values))]),
      renewTime: "2026-01-01T00:00:00.000000Z",
      leaseTransitions: 3
    }
  })

  it("a corrupted Lease is rejected, or gives a valid token and a printable holder", () =>
    draws(70, (draw) => {
      const decoded = kubernetesLease.decode(corruptedJson(draw, lease(draw)))
      if (Option.isNone(decoded)) return
      const found = decoded.value
      kubernetesLease.matchesLocation(found, { name: "n", namespace: "", key: "k" })
      kubernetesLease.isDraining(found)
      kubernetesLease.renewedOnServer(found)
      same(kubernetesLease.tokenOf(found) >= 0n, true, "token")
      same(typeof kubernetesLease.versionOf(found), "string", "version")
      for (const until of kubernetesLease.tombstonesOf(found).values()) same(Number.isFinite(until), true, "dead until")
      const holder = kubernetesLease.holderIdentity(found)
      if (holder !== undefined) {
        assertHolder(kubernetesLease.holderForDisplay(found, holder, draw.of([undefined, -1, 5, Infinity])))
      }
    }, count * 0.6))

  it("a corrupted list is rejected, or the token of each Lease in it can be read", () =>
    draws(71, (draw) => {
      const page = { metadata: { continue: text(draw) }, items: [lease(draw), lease(draw)] }
      const decoded = kubernetesLease.decodeList(corruptedJson(draw, page))
      if (Option.isSome(decoded)) { for (const each of decoded.value.items) kubernetesLease.tokenOf(each) }
    }, count / 10))

  it("any error reply becomes a printable reason without the bearer token", () =>
    draws(72, (draw) => {
      const message = `${text(draw)} canary-token ${text(draw)}`
      const body = corruptedJson(draw, { kind: "Status", message, reason: text(draw) })
      const reason = kubernetesFailure.reasonOf(
        { status: 200 + draw.below(400), headers: {} as never, body },
        { verb: "get", kubernetesNamespace: "default", secret: "canary-token" }
      )
      assertReason(reason)
      same(reason.detail.includes("canary-token"), false, reason.detail)
    }, count / 10))
})

describe(`gcs (${sampleLabel})`, () => {
  const decodeResource = Schema.decodeUnknownOption(Schema.fromJsonString(gcsRecord.Resource))
  const record = (draw: Draw): gcsRecord.LockRecord => ({
    state: draw.of(["held", "draining", "free"]),
    ownerId: text(draw),
    ttl: 1 + draw.below(1_000_000),
    fence: BigInt(draw.below(2 ** 31)),
    metadata: metadata(draw),
    key: draw.chance(0.5) ? key(draw) : undefined,
    of: draw.chance(0.5) ? 5n : undefined,
    token: draw.chance(0.5) ? 6n : undefined
  })
  const resource = (draw: Draw, written: gcsRecord.LockRecord) => ({
    name: "n",
    generation: "5",
    metageneration: "1",
    timeCreated: draw.of(["2026-01-01T00:00:00Z", String(draw.of(values))]),
    updated: draw.of(["2026-01-01T00:00:00Z", String(draw.of(values))]),
    metadata: gcsRecord.encode(written, "s")
  })

  it("an encoded record is printable ASCII, and decodes to the original", () =>
    draws(80, (draw) => {
      const written = record(draw)
      const encoded = gcsRecord.encode(written, "s")
      for (const value of Object.values(encoded)) same(/^[\x20-\x7e]*$/.test(value), true, value)
      const object = gcsRecord.decode(resource(draw, written))
      assert.deepStrictEqual(object?.record, written)
    }, count / 20))

  it("an error shows only documented reasons, because a proxy may put a token in that field", () => {
    const shown = (reason: string) =>
      gcsFailure.reasonOf("get", "b", {
        status: 403,
        headers: {} as never,
        body: JSON.stringify({ error: { errors: [{ reason }], details: [{ reason }] } })
      }).detail
    for (const secret of ["hunter2", "ya29.a0AfH6SNx", "AKIAEXAMPLE", "constructor", "__proto__"]) {
      assert.notInclude(shown(secret), secret)
    }
    for (const reason of ["insufficientPermissions", "RetentionPolicyNotMet", "SERVICE_DISABLED"]) {
      assert.include(shown(reason).toLowerCase(), reason.toLowerCase())
    }
  })

  it("a key that begins with a byte order mark keeps it", () => {
    const written = { ...record(new Draw(84)), key: "\ufeffk" }
    assert.strictEqual(gcsRecord.decode(resource(new Draw(84), written))?.record.key, written.key)
  })

  it("a corrupted object decodes to a valid lock or to none", () =>
    draws(81, (draw) => {
      const decoded = decodeResource(corruptedJson(draw, resource(draw, record(draw))))
      const object = Option.isSome(decoded) ? gcsRecord.decode(decoded.value) : undefined
      if (object === undefined) return
      same(gcsRecord.tokenOf(object) >= 0n && gcsRecord.nextFence(object) > object.generation, true, "tokens")
      same(object.record.ttl > 0 && object.record.ttl < Infinity, true, "ttl")
      same(Duration.isDuration(Duration.millis(object.record.ttl)), true, "ttl")
    }, count / 5))

  it("a corrupted handle decodes to a valid grant or to none", () =>
    draws(82, (draw) => {
      const grant = gcsRenewal.parseHandle(garbled(draw, `5.1.1000.${text(draw)}`))
      if (grant !== undefined) same(grant.ownerId.length > 0 && Number.isSafeInteger(grant.ttl), true, "grant")
    }))

  it("any error reply becomes a printable reason", () =>
    draws(83, (draw) => {
      const body = corruptedJson(draw, {
        error: { errors: [{ reason: text(draw) }], details: [{ reason: "rateLimitExceeded" }] }
      })
      const headers = {
        "retry-after": draw.of(["5", "-1", "x", "Thu, 01 Jan 1970 00:00:00 GMT"]),
        date: text(draw, 2)
      } as never
      assertReason(gcsFailure.reasonOf(draw.of(["insert", "get", "patch", "delete", "list"]), "b", {
        status: 200 + draw.below(400),
        headers,
        body
      }))
    }, count / 10))
})
