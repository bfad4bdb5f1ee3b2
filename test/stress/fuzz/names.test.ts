/**
 * The encodings of users' keys as names on servers are injective, within the limits, and free of special characters.
 */
import { assert, describe, it } from "@effect/vitest"
import { Effect } from "effect"
import { leaseId, namesOf } from "../../../src/backends/etcd/record.ts"
import * as ObjectNames from "../../../src/backends/gcs/objectNames.ts"
import { labelOf, locationOf } from "../../../src/backends/kubernetes/leaseNames.ts"
import { nameOf } from "../../../src/backends/memcached/record.ts"
import type { RedisClient } from "../../../src/backends/redis/connection/client.ts"
import * as redisKeys from "../../../src/backends/redis/keys.ts"
import * as redlockNode from "../../../src/backends/redlock/redisNode.ts"
import * as encodedName from "../../../src/internal/common/names/encodedName.ts"
import {
  count,
  Draw,
  hostileKeys,
  key,
  namespace,
  nearPairs,
  type Pair,
  sampleLabel,
  text
} from "../../support/corpus.ts"

const utf8 = new TextEncoder()
const bytesOf = (name: string): number => utf8.encode(name).length

/** An assertion that costs nothing while it holds: there are a million of them. */
const check = (holds: boolean, about: string, ...values: ReadonlyArray<unknown>): void => {
  if (!holds) assert.fail(`${about}: ${values.map((each) => JSON.stringify(each)).join(", ")}`)
}

/** Calls `see` for hostile keys in hostile namespaces, then for random ones. */
const forAllPairs = <E>(
  salt: number,
  see: (pair: Pair) => Effect.Effect<void, E>,
  maxCount = count / 2
): Effect.Effect<void, E> =>
  Effect.gen(function*() {
    const draw = new Draw(salt)
    let remaining = maxCount
    for (const space of ["", "a", "a:b", "a/b", "A", "%", "{a}", "*", "é", "e\u0301", "n-", "x".repeat(512)]) {
      for (const name of hostileKeys) {
        yield* see([space, name])
        remaining--
      }
    }
    while (remaining > 0) {
      for (const pair of nearPairs(draw)) {
        yield* see(pair)
        remaining--
      }
    }
  })

/** Records which lock has each name, and fails when a second lock has the same name. */
class Registry {
  readonly #owners = new Map<string, string>()

  claim(name: string, [space, key]: Pair, what = "name"): void {
    const owner = JSON.stringify([space, key])
    const known = this.#owners.get(name)
    if (known === undefined) this.#owners.set(name, owner)
    else if (known !== owner) assert.fail(`${what} ${JSON.stringify(name)} is both ${known} and ${owner}`)
  }
}

describe(`names (${sampleLabel})`, () => {
  it("an encoded name is plain, is unique also if case is ignored, keeps prefixes, and decodes to the original", () => {
    const draw = new Draw(1)
    const registry = new Registry()
    for (let remaining = count; remaining > 0; remaining--) {
      const given = draw.chance(0.5) ? key(draw) : text(draw)
      const encoded = encodedName.encode(given)
      check(/^(?:[a-z0-9_-]|%[0-9A-F]{2})*$/.test(encoded), "characters", encoded)
      check(encodedName.decode(encoded) === given, "decoded", given, encoded)
      registry.claim(encoded.toLowerCase().normalize("NFC"), ["", given])
      const start = given.slice(0, draw.below(given.length + 1))
      check(!start.isWellFormed() || encoded.startsWith(encodedName.encode(start)), "prefix", start, given)
    }
  })

  it("decoding accepts only names that the encoder can produce", () => {
    const draw = new Draw(2)
    for (let remaining = count; remaining > 0; remaining--) {
      const bytes = Array.from(
        { length: draw.below(6) },
        () => `%${draw.below(256).toString(16).toUpperCase().padStart(2, "0")}`
      )
      const foreign = draw.chance(0.5) ? text(draw) : bytes.join("")
      const decoded = encodedName.decode(foreign)
      check(decoded === undefined || encodedName.encode(decoded) === foreign, "decoded", foreign, decoded)
    }
  })

  it.effect("file: each lock has a separate folder inside its directory, also on a case-insensitive disk", () => {
    const registry = new Registry()
    return forAllPairs(3, ([space, name]) =>
      Effect.gen(function*() {
        const folders = [yield* encodedName.fileName("n", space), yield* encodedName.fileName("l", name)]
        for (const folder of folders) {
          check(/^[nl]h?-[a-z0-9_%A-F-]*$/.test(folder) && folder.length <= 255, "folder", folder)
        }
        registry.claim(folders.join("/").toLowerCase(), [space, name])
      }))
  })

  it.effect("redis: record, fence, queue and tombstones of all locks are different keys, in the slot of their lock", () => {
    const registry = new Registry()
    const draw = new Draw(4)
    return forAllPairs(5, ([space, name]) =>
      Effect.sync(() => {
        const names = redisKeys.make(space, "")
        const { fence, queue, record } = names.keysOf(name)
        const owner = draw.of([":f", ":q", "x", "}", ":d:x", text(draw, 3)])
        const tombstone = names.tombstone(name, redisKeys.escapeOwner(owner))
        for (const each of [record, fence, queue]) registry.claim(each, [space, name])
        registry.claim(tombstone, [space, name])
        const all = [record, fence, queue, tombstone]
        check(new Set(all).size === 4, "one of the four is another", all)
        check(names.channels.startsWith(record.slice(0, record.indexOf("{"))), "channels", names.channels, record)
        check(!record.startsWith(names.channels), "channel and record", names.channels, record)
        check(all.every((each) => slotTagOf(each) === slotTagOf(record)), "slots", all)
        check(names.keyOf(record) === name, "key", record, name)
        check([fence, queue, tombstone].every((each) => names.keyOf(each) === undefined), "keys of no records", all)
        check(redisKeys.make(`${space}x`, "").keyOf(record) === undefined, "another namespace's", record)
        check(globMatches(names.pattern(name), record), "pattern", names.pattern(name), record)
        check(redisKeys.unescapeOwner(redisKeys.escapeOwner(owner)) === owner, "owner", owner)
      }))
  })

  it.effect("redlock: lock, token and tombstone of all locks are different keys, in the slot of their lock", () => {
    const registry = new Registry()
    const sent: Array<string> = []
    const nodes = new Map<string, ReturnType<typeof redlockNode.make>>()
    const client = fakeClient((keys) => {
      sent.push(...keys)
      return null
    })
    return forAllPairs(6, (pair) =>
      Effect.gen(function*() {
        const [space, name] = pair
        sent.length = 0
        const node = nodes.get(space) ?? redlockNode.make(client, space)
        nodes.set(space, node)
        const take = {
          key: name,
          ownerId: "o",
          attempt: 1,
          fence: 1,
          ttl: 1000,
          metadata: {},
          mode: "propose"
        } as const
        yield* Effect.ignore(node.take(take, 10))
        check(new Set(sent).size === 3, "one of the three is another", sent)
        for (const each of sent) {
          registry.claim(each, pair)
          check(/^[!-~]+$/.test(each) && slotTagOf(each) === slotTagOf(sent[0] ?? ""), "key", each)
        }
      }))
  })

  it.effect("etcd: locks have different keys and lease ids, and no namespace is a prefix of another", () => {
    const registry = new Registry()
    const leases = new Registry()
    return forAllPairs(7, (pair) =>
      Effect.sync(() => {
        const [space, name] = pair
        const names = namesOf(space)
        registry.claim(names.locks + name, pair)
        registry.claim(names.dead, [space, "dead"])
        check(/^effect-lock\/[^/]*\/locks\/$/.test(names.locks), "locks", names.locks)
        check(/^effect-lock\/[^/]*\/dead\/$/.test(names.dead), "dead", names.dead)
        if (pair[1].length % 8 !== 0) return
        const id = leaseId(names, name, "o")
        check(/^\d{1,19}$/.test(id) && BigInt(id) > 0n && BigInt(id) < 2n ** 63n, "lease", id)
        leases.claim(id, pair, "lease")
      }), count * 0.7)
  })

  it.effect("memcached: each lock has a separate item, whose name is one word of at most 250 bytes", () => {
    const registry = new Registry()
    return forAllPairs(8, (pair) =>
      Effect.sync(() => {
        const name = nameOf(...pair)
        check(/^[\x21-\x7e]{1,250}$/.test(name), "name", name)
        registry.claim(name, pair)
      }))
  })

  // Each of these names is a hash, and each hash a turn of the event loop.
  it.effect("kubernetes: each lock has a separate object, whose name is a DNS label", () => {
    const registry = new Registry()
    const labels = new Registry()
    return forAllPairs(9, (pair) =>
      Effect.gen(function*() {
        const location = yield* locationOf(...pair)
        check(/^[a-z0-9]([a-z0-9-]{0,61}[a-z0-9])?$/.test(location.name), "name", location.name)
        check(location.namespace === pair[0] && location.key === pair[1], "place", location, pair)
        registry.claim(location.name, pair)
        if (pair[1].length % 8 !== 0) return
        const label = yield* labelOf(pair[0])
        check(/^[a-z0-9]{1,63}$/.test(label), "label", label)
        labels.claim(label, [pair[0], ""], "label")
      }), count / 4)
  })

  it.effect("gcs: each lock has a separate object with a valid name, which contains the key or its hash", () => {
    const registry = new Registry()
    const prefixes = ["", "locks/", "p".repeat(600)]
    return forAllPairs(10, ([space, name]) =>
      Effect.gen(function*() {
        const prefix = prefixes[bytesOf(name) % prefixes.length] ?? ""
        const location = yield* ObjectNames.make({ bucket: "locks", prefix, namespace: space })
        const { hashed, name: object } = yield* ObjectNames.objectOf(location, name)
        check(bytesOf(object) <= 1024, "length", object)
        check(/^nh?-[a-z0-9_%A-F-]*\/lh?-[a-z0-9_%A-F-]*$/.test(object.slice(prefix.length)), "object", object)
        check(ObjectNames.keyOf(location, object) === (hashed ? undefined : name), "key", object, name)
        check(ObjectNames.prefixesOf(location, name).some((start) => object.startsWith(start)), "prefix", object, name)
        registry.claim(object.slice(prefix.length), [space, name])
      }))
  })

  it("gcs: a location is rejected, or has a valid bucket and a relative prefix", () => {
    const draw = new Draw(11)
    for (let remaining = count; remaining > 0; remaining--) {
      const bucket = draw.of(["locks", "gs://locks", `gs://locks/${text(draw, 4)}`, text(draw), `gs://${text(draw)}`])
      const parsed = ObjectNames.parse({
        bucket,
        ...(draw.chance(0.5) ? { objectPrefix: text(draw, 4) } : {}),
        ...(draw.chance(0.5) ? { namespace: namespace(draw) } : {})
      })
      if (parsed._tag === "Failure") {
        check(typeof parsed.failure === "string", "refusal", parsed)
        continue
      }
      const { bucket: read, prefix } = parsed.success
      check(/^[a-z0-9._-]{3,222}$/.test(read) && !prefix.startsWith("/"), "location", bucket, read, prefix)
    }
  })
})

/** What Redis Cluster hashes of a key (cluster specification, "Hash tags"). */
const slotTagOf = (name: string): string => {
  const open = name.indexOf("{")
  const close = open < 0 ? -1 : name.indexOf("}", open + 1)
  return close > open + 1 ? name.slice(open + 1, close) : name
}

/** Redis's glob, as far as patterns of ours have it: `*`, and `\` before a character that stands for itself. */
const globMatches = (pattern: string, name: string): boolean => {
  const start = pattern.slice(0, -2)
  if (!pattern.endsWith("*}") || /[*?[\]^]/.test(start.replace(/\\./gsu, ""))) return false
  return name.startsWith(start.replace(/\\(.)/gsu, "$1")) && name.endsWith("}")
}

/** A client whose server answers what `answer` says. */
const fakeClient = (answer: (keys: ReadonlyArray<string>) => unknown): RedisClient => ({
  endpoint: "127.0.0.1:1",
  kind: "standalone",
  keyPrefix: "",
  isReady: () => true,
  connections: () => 1,
  run: (_script, keys) => Effect.sync(() => answer(keys)),
  command: () => Effect.succeed(null),
  subscribe: () => Effect.void,
  resends: () => 0,
  resubscribe: () => {},
  subscriptionError: undefined,
  masters: () => []
})
