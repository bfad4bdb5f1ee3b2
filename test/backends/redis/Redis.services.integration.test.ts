/** Services that speak Redis, played by a real server behind a relay that changes its scripts or its INFO. */
import { NodeRedis } from "@effect/platform-node"
import { assert, describe, it } from "@effect/vitest"
import { Effect, Layer, Stream } from "effect"
import { Lock, type LockBackend } from "effect-lock"
import * as FromUrl from "effect-lock/fromUrl"
import * as EffectRedis from "effect-lock/layers/EffectRedis"
import * as Redis from "effect-lock/layers/Redis"
import * as Redlock from "effect-lock/layers/Redlock"
import { Cluster } from "ioredis"
import { type AddressInfo, connect, createServer } from "node:net"
import { failureOf } from "../../support/backends/operations.ts"
import { budget, isInstalled, operations, recordWakeUps, start } from "../../support/backends/redisLocks.ts"
import { redisServer } from "../../support/servers/RedisServer.ts"
import { commandIn } from "../../support/servers/respServer.ts"
import { startNode } from "../../support/servers/singleNodeCluster.ts"
import { until } from "../../support/until.ts"

interface Changes {
  readonly script?: (source: string) => string
  /** It must keep the length. */
  readonly reply?: (text: string) => string
  /** It gets the name of each command. */
  readonly hangsUpAt?: (name: string) => boolean
}

/** The URL of a relay. The server knows no changed script by its hash, so each is sent in full. */
const behind = (port: number, { hangsUpAt, reply = (text) => text, script = (source) => source }: Changes) =>
  Effect.gen(function*() {
    const listener = createServer((client) => {
      const server = connect(port, "127.0.0.1")
      let unread = Buffer.alloc(0)
      client.on("data", (piece: Buffer) => {
        unread = Buffer.concat([unread, piece])
        for (let command = commandIn(unread); command !== undefined; command = commandIn(unread)) {
          unread = unread.subarray(command.end)
          if (hangsUpAt?.(command.words[0]!.toUpperCase())) return end()
          const isEval = /^eval$/i.test(command.words[0]!)
          const words = command.words.map((word, at) => isEval && at === 1 ? script(word) : word)
          server.write(
            `*${words.length}\r\n${words.map((word) => `$${Buffer.byteLength(word)}\r\n${word}\r\n`).join("")}`
          )
        }
      })
      server.on("data", (piece: Buffer) => client.write(reply(piece.toString("latin1")), "latin1"))
      const end = () => [client, server].forEach((each) => each.destroy())
      for (const socket of [client, server]) socket.on("error", end).on("close", end)
    })
    yield* Effect.acquireRelease(
      Effect.callback<void>((resume) => void listener.listen(0, "127.0.0.1", () => resume(Effect.void))),
      () => Effect.sync(() => listener.close())
    )
    return `redis://127.0.0.1:${(listener.address() as AddressInfo).port}`
  })

const patient = { ttl: "4 minutes", operationTimeout: "1 minute" } as const
const part = { permits: 1, limit: 2 }

describe.skipIf(!isInstalled("redis-server")).concurrent("a server that hides its memory limit", () => {
  const hiding = Effect.fnUntraced(function*(policy: string) {
    const { port } = yield* redisServer("--maxmemory", "50mb", "--maxmemory-policy", policy)
    // Several replies to INFO can arrive in one piece.
    return yield* behind(port, { reply: (text) => text.replaceAll("\nmaxmemory:", "\nundefined:") })
  })

  /** `granted`, or the error's message. */
  const outcomeOn = <E extends Error>(layer: Layer.Layer<LockBackend, E>) =>
    Effect.match(Effect.provide(Lock.guard(Effect.void, "k", patient), layer), {
      onSuccess: () => "granted",
      onFailure: ({ message }) => message
    })

  it.live("the layer refuses its eviction policy, unless that is accepted", () =>
    Effect.gen(function*() {
      const url = yield* hiding("volatile-lru")
      assert.match(yield* outcomeOn(Redis.layer({ url })), /Misconfigured.*volatile-lru.*noeviction.*acceptEviction/)
      assert.strictEqual(yield* outcomeOn(Redis.layer({ url, acceptEviction: true })), "granted")
    }))

  it.live("Redlock refuses such masters too, unless the error's advice is followed", () =>
    Effect.gen(function*() {
      const nodes = yield* Effect.replicateEffect(hiding("allkeys-lru"), 3)
      const options = { nodes, restartGuard: false, perNodeTimeout: "10 seconds" } as const
      const refusal = yield* outcomeOn(Redlock.layer(options))
      assert.match(refusal, /Misconfigured.*allkeys-lru.*noeviction.*\?acceptEviction=true/)
      assert.strictEqual(yield* outcomeOn(Redlock.layer({ ...options, acceptEviction: true })), "granted")
      const hosts = nodes.map((node) => new URL(node).host)
      const url = `redlock://${hosts}?restartGuard=false&perNodeTimeout=10s&acceptEviction=true` as const
      assert.strictEqual(yield* outcomeOn(FromUrl.layer(url)), "granted")
    }))

  it.live("it is accepted with noeviction, as is a server that says that it has no limit", () =>
    Effect.gen(function*() {
      for (const url of [yield* hiding("noeviction"), (yield* redisServer("--maxmemory-policy", "allkeys-lru")).url]) {
        assert.strictEqual(yield* outcomeOn(Redis.layer({ url })), "granted")
      }
    }))
})

describe.skipIf(!isInstalled("redis-server")).concurrent("a server that restricts INFO", () => {
  it.live("a user needs only the section memory", () =>
    Effect.gen(function*() {
      const { server, visitor } = yield* start()
      yield* visitor.call("ACL", ..."SETUSER locks on >secret allkeys +@all -info +info|memory".split(" "))
      yield* operations(yield* Redis.make({ url: server.url.replace("//", "//locks:secret@") })).acquire("a")
    }))

  it.live("with acceptEviction, no operation sends INFO", () =>
    Effect.gen(function*() {
      const sent: Array<string> = []
      const url = yield* behind((yield* redisServer()).port, {
        hangsUpAt: (name) => {
          sent.push(name)
          return name === "INFO"
        }
      })
      const locks = operations(yield* Redis.make({ url, acceptEviction: true }))
      yield* locks.acquire("a")
      yield* locks.queue("b")
      yield* locks.holder
      yield* locks.backend.status!({ key: "k", budget })
      yield* Stream.runDrain(locks.backend.list!(""))
      yield* locks.breakLock("a", true)
      assert.include(sent, "EVAL")
      assert.notInclude(sent, "INFO")
    }))
})

describe.skipIf(!isInstalled("redis-server")).concurrent("a Cluster behind one address", () => {
  // What Redis says of a channel in another slot, and of one on another node.
  const otherSlot = "ERR Script attempted to access keys that do not hash to the same slot"
  const otherNode = "ERR Script attempted to access a non local key in a cluster node"

  // As on ElastiCache Serverless, a script can't publish.
  const serverless = Effect.fnUntraced(function*(refusal = otherSlot, changes: Changes = {}) {
    const { server, visitor } = yield* startNode(0, 16_383)
    const refusing = `local refusing = {
  call = function() error("${refusal}", 0) end,
  pcall = function() return {err = "${refusal}"} end
}
`
    const script = (source: string) => refusing + source.replaceAll(/redis(?=\.p?call\("PUBLISH")/g, "refusing")
    const url = yield* behind(server.port, { script, ...changes })
    return { url, visitor, port: server.port, woken: yield* recordWakeUps(server.port) }
  })

  // The subscription is on another node than the lock, so a script counts no subscriber.
  const withoutSubscribers = (source: string) => source.replaceAll(/redis\.call\("PUBSUB", "NUMSUB", .*?\)\[2\]/g, "0")

  const loops = [
    ["a lock", {}, {}],
    ["a permit", { part: { permits: 1, limit: 1 } }, {}],
    ["a lock with alsoLock", {}, { alsoLock: "mutex:*" }]
  ] as const
  for (const [what, partOptions, options] of loops) {
    it.live(`a waiter for ${what} that no script can queue takes turns with a process that never waited`, () =>
      Effect.gen(function*() {
        const url = yield* behind((yield* redisServer()).port, { script: withoutSubscribers })
        const open = Effect.map(Redis.make({ url, ...options }), (service) => operations(service))
        const [busy, waiter] = [yield* open, yield* open]
        const waits = { ...partOptions, willWait: true, takesTurns: true }
        let holds = 0
        const hold = Effect.gen(function*() {
          const ownerId = `busy-${++holds}`
          const reply = yield* busy.tryAcquire(ownerId, waits)
          if (reply._tag === "Acquired") yield* waiter.queue("waiter", waits)
          yield* busy.release(ownerId, reply._tag === "Acquired" ? reply.handle : undefined, partOptions)
          return reply._tag
        })
        yield* until("the busy process yields", hold, (reply) => reply === "Held", { pause: "100 millis" })
        yield* waiter.acquire("waiter", waits)
        assert.isUndefined((yield* busy.backend.status!({ key: "k", budget })).reservation)
      }))
  }

  it.live("a waiter that has yielded is told so, and gets the free lock once it takes no turns", () =>
    Effect.gen(function*() {
      const url = yield* behind((yield* redisServer()).port, { script: withoutSubscribers })
      const [busy, crashed] = [operations(yield* Redis.make({ url })), operations(yield* Redis.make({ url }))]
      const waits = { willWait: true, takesTurns: true }
      let holds = 0
      const hold = Effect.gen(function*() {
        const ownerId = `busy-${++holds}`
        const reply = yield* busy.tryAcquire(ownerId, waits)
        if (reply._tag === "Held") return [reply.yielded, yield* busy.attemptOutcome(ownerId, { willWait: true })]
        assert.isUndefined((yield* crashed.queue("crashed", waits)).yielded)
        return yield* Effect.as(busy.release(ownerId, reply.handle), [])
      })
      const last = yield* until("the busy process yields", hold, ({ length }) => length > 0, { pause: "100 millis" })
      assert.deepStrictEqual(last, [true, "Acquired"])
    }))

  it.live("a waiter that no script can queue goes before a process that has yielded to it in the queue", () =>
    Effect.gen(function*() {
      const { server: { port }, visitor } = yield* start()
      // Both change their scripts, so that neither finds the other's in the server's cache.
      const busy = operations(yield* Redis.make({ url: yield* behind(port, { script: (source) => `${source}\n` }) }))
      // The waiter's scripts count the other's subscription, but not its own.
      const script = (source: string) =>
        source.replaceAll(/redis\.call\("PUBSUB", "NUMSUB", [^\n]*?member.*?\)\[2\]/g, "0")
      const waiter = operations(yield* Redis.make({ url: yield* behind(port, { script }) }))
      const waits = { willWait: true, takesTurns: true }
      let holds = 0
      const hold = Effect.gen(function*() {
        const ownerId = `busy-${++holds}`
        const reply = yield* busy.tryAcquire(ownerId, waits)
        if (reply._tag === "Held") {
          yield* busy.queue(ownerId, waits)
          return yield* waiter.attemptOutcome("waiter", waits)
        }
        yield* waiter.queue("waiter", waits)
        // The waiter's reservation, once it has one, must outlast a stall of the machine.
        yield* visitor.call("EXPIRE", "lock::{k}:r", 600)
        return yield* busy.release(ownerId, reply.handle)
      })
      const turn = yield* until("the busy process yields", hold, (reply) => reply !== "Released", {
        pause: "100 millis"
      })
      assert.strictEqual(turn, "Acquired")
    }))

  const ways = {
    "a URL": (url: string) => Redis.make({ url }),
    "Effect's Redis": (url: string) =>
      Effect.flatMap(Layer.build(NodeRedis.layer({ url })), (redis) => Effect.provideContext(EffectRedis.make(), redis))
  }
  for (const [way, open] of Object.entries(ways)) {
    for (const [what, partOptions] of [["a lock", {}], ["a permit", { part: { permits: 1, limit: 1 } }]] as const) {
      it.live(`with ${way}, a release, a break and an attempt each wake the next waiter for ${what}`, () =>
        Effect.gen(function*() {
          const { url, visitor, woken } = yield* serverless()
          const [holder, waiter] = [operations(yield* open(url)), operations(yield* open(url))]
          const frees = {
            b: (handle: string) =>
              Effect.map(
                holder.release("a", handle, { ...partOptions }),
                (reply) => assert.strictEqual(reply, "Released")
              ),
            c: () => Effect.map(holder.breakLock("a", true), (reply) => assert.strictEqual(reply, "Broken")),
            // A caller that waits would subscribe and ask again, and the reservation could have expired by then.
            d: () =>
              Effect.andThen(
                visitor.call("DEL", "lock::{k}"),
                holder.queue("passer", { ...partOptions, willWait: false })
              )
          }
          for (const [owner, free] of Object.entries(frees)) {
            const { handle } = yield* holder.acquire("a", partOptions)
            yield* waiter.queue(owner, partOptions)
            yield* free(handle)
            assert.strictEqual((yield* woken).at(-1), owner)
            yield* waiter.awaitTurn(owner)
            yield* waiter.release(owner, undefined, partOptions)
          }
        }))
    }
  }

  it.live("one release wakes all waiters that have room, also if their channel is on another node", () =>
    Effect.gen(function*() {
      const { url, woken } = yield* serverless(otherNode)
      const locks = operations(yield* Redis.make({ url }))
      const all = { part: { permits: 2, limit: 2 } }
      yield* locks.acquire("a", all)
      for (const owner of ["b", "c"]) yield* locks.queue(owner, { part })
      assert.strictEqual(yield* locks.release("a", undefined, all), "Released")
      assert.deepStrictEqual(yield* woken, ["b", "c"])
    }))

  it.live("a cooldown is announced although its script can't publish", () =>
    Effect.gen(function*() {
      const { url, woken } = yield* serverless()
      const locks = operations(yield* Redis.make({ url }))
      const { handle } = yield* locks.acquire("a")
      yield* locks.queue("b")
      assert.strictEqual(yield* locks.release("a", handle, { closedFor: "1 hour" }), "Released")
      assert.deepStrictEqual(yield* woken, ["b"])
    }))

  it.live("a client of the Cluster lets the waiter of a plain URL go first", () =>
    Effect.gen(function*() {
      const { port, url, visitor, woken } = yield* serverless()
      const cluster = operations(yield* Redis.make({ client: yield* clusterThrough(port, url) }))
      yield* cluster.acquire("a")
      yield* operations(yield* Redis.make({ url })).queue("b")
      yield* visitor.call("DEL", "lock::{k}")
      yield* cluster.queue("c")
      assert.deepStrictEqual(yield* woken, ["b"])
    }))

  it.live("a connection that is lost during the first INFO changes nothing", () =>
    Effect.gen(function*() {
      let infos = 0
      const { url, woken } = yield* serverless(otherSlot, { hangsUpAt: (name) => name === "INFO" && ++infos === 1 })
      const locks = operations(yield* Redis.make({ url }))
      yield* Effect.ignore(locks.holder)
      yield* Effect.retry(locks.acquire("a"), { times: 1 })
      yield* locks.queue("b")
      assert.strictEqual(yield* locks.release("a"), "Released")
      assert.deepStrictEqual([yield* woken, infos > 1], [["b"], true])
    }))

  it.live("a release counts although its message is lost, and any other refusal to publish fails it", () =>
    Effect.gen(function*() {
      const release = Effect.fnUntraced(function*({ url }: { readonly url: string }) {
        const locks = operations(yield* Redis.make({ url }))
        yield* locks.acquire("a")
        yield* locks.queue("b")
        return yield* Effect.catch(locks.release("a"), ({ reason }) => Effect.succeed(reason._tag))
      })
      const losing = yield* serverless(otherSlot, { hangsUpAt: (name) => name === "PUBLISH" })
      assert.strictEqual(yield* release(losing), "Released")
      const { server, visitor } = yield* start()
      yield* visitor.call("ACL", "SETUSER", "default", "-publish")
      assert.strictEqual(yield* release(server), "Unauthorized")
    }))

  it.live("the layer lists locks of several slots", () =>
    Effect.gen(function*() {
      const locks = operations(yield* Redis.make({ url: (yield* serverless()).url }))
      for (const key of ["one", "two"]) yield* locks.acquire("a", { key })
      const listed = yield* Stream.runCollect(locks.backend.list!(""))
      assert.sameMembers(listed.map(({ key }) => key), ["one", "two"])
    }))
})

describe.skipIf(!isInstalled("redis-server")).concurrent("a server that restricts scripts", () => {
  const onlyDeclared = `local real, declared = redis, {}
for _, key in ipairs(KEYS) do declared[key] = true end
local function call(name, ...)
  local key = ...
  if key and name ~= "PUBSUB" and name ~= "PUBLISH" and not declared[key] then
    error({err = "ERR script tried accessing undeclared key, key: " .. key})
  end
  return real.call(name, ...)
end
local redis = {call = call, pcall = call, error_reply = real.error_reply}
`
  // Dragonfly's own pattern.
  const script = (source: string) =>
    /^\s*--!df flags=allow-undeclared-keys\s/.test(source) ? source : onlyDeclared + source

  for (const [kind, started] of [["one server", start()], ["a Cluster", startNode(0, 16_383)]] as const) {
    it.live(`permits work on ${kind} where keys must be declared, as on Dragonfly`, () =>
      Effect.gen(function*() {
        const { server, visitor } = yield* started
        const url = yield* behind(server.port, { script })
        const options = kind === "one server" ? { url } : { client: yield* clusterThrough(server.port, url) }
        const locks = operations(yield* Redis.make(options))
        const { handle } = yield* locks.acquire("a", { part })
        yield* locks.acquire("b", { part })
        assert.strictEqual((yield* locks.renew("a", handle, { part }))._tag, "Renewed")
        assert.lengthOf(yield* locks.backend.inspect({ key: "k", budget }), 2)
        assert.lengthOf((yield* locks.backend.status!({ key: "k", budget })).holders, 2)
        assert.strictEqual(yield* locks.breakLock("b", true), "Broken")
        assert.strictEqual(yield* locks.release("a", handle, { part }), "Released")
        assert.strictEqual((yield* locks.renew("c", (yield* locks.acquire("c")).handle))._tag, "Renewed")
        if (kind === "a Cluster") return
        yield* locks.queue("d")
        yield* Effect.forkChild(locks.awaitTurn("d"))
        yield* until(
          "the waiter confirms its queue entry",
          Effect.map(visitor.keys, (keys) => keys.includes("lock::{k}:q:d"))
        )
        const counted = Effect.map(locks.backend.status!({ key: "k", budget }), ({ waiting }) => waiting === 1)
        yield* until("the status counts it", counted)
      }))
  }

  it.live("the error says that the server allows a command in no script, on Redlock too", () =>
    Effect.gen(function*() {
      // A real server refuses SAVE with the words that were reported for TIME.
      const url = yield* behind((yield* redisServer()).port, {
        script: (source) => source.replaceAll(`"TIME"`, `"SAVE"`)
      })
      const redlock = Redlock.make({ nodes: [url], restartGuard: false, perNodeTimeout: "10 seconds" })
      for (const backend of [yield* Redis.make({ url }), yield* redlock]) {
        assert.match(
          (yield* failureOf(operations(backend).tryAcquire("a"))).message,
          /not allowed from script.* need TIME/
        )
      }
    }))
})

const clusterThrough = (port: number, url: string) =>
  Effect.acquireRelease(
    Effect.sync(() => {
      const relay = { host: "127.0.0.1", port: Number(new URL(url).port) }
      return new Cluster([relay], { natMap: { [`127.0.0.1:${port}`]: relay }, slotsRefreshTimeout: 60_000 })
    }),
    (client) => Effect.sync(() => client.disconnect())
  )
