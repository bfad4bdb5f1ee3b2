/** The layer's own client keeps asking the Sentinels. */
import { assert, describe, it } from "@effect/vitest"
import { Context, Effect, Fiber, Layer, Redacted } from "effect"
import { LockBackend } from "effect-lock"
import * as FromUrl from "effect-lock/fromUrl"
import * as Redis from "effect-lock/layers/Redis"
import { Redis as Driver6, type RedisOptions } from "ioredis"
import { Redis as Driver5 } from "ioredis5"
import * as path from "node:path"
import { connect } from "../../../../src/backends/redis/connection/ioredis.ts"
import { type Operations } from "../../../support/backends/operations.ts"
import { budget, isInstalled, operations, start } from "../../../support/backends/redisLocks.ts"
import { run } from "../../../support/command.ts"
import { closedPort } from "../../../support/servers/closedPort.ts"
import { redisServer, sendCommand } from "../../../support/servers/RedisServer.ts"
import { relay } from "../../../support/servers/relay.ts"
import { sentinel, untilConnected } from "../../../support/servers/Sentinel.ts"
import { inTime, until } from "../../../support/until.ts"
import { holdAll } from "../holders.ts"

const host = "127.0.0.1"

const askers = (port: number, count: number) =>
  until(
    `${count} clients ask the Sentinel`,
    Effect.map(sendCommand(port, "CLIENT LIST"), (output) => output.split(" cmd=sentinel").length - 1 === count)
  )

const isQuestion = (piece: Buffer) => piece.includes("get-master-addr-by-name")

/** A master with a replica and a Sentinel, to whose configuration `more` is added. */
const pair = Effect.fnUntraced(function*(...more: ReadonlyArray<string>) {
  // Sentinel can't demote this master, so it grants locks for as long as the test takes.
  const undemotable = ["SLAVEOF", "REPLICAOF"].flatMap((name) => ["--rename-command", name, ""])
  const old = yield* start("--repl-diskless-sync-delay", "0", ...undemotable)
  const next = yield* start("--replicaof", host, String(old.server.port))
  const { port } = yield* sentinel(old.server.port, "sentinel down-after-milliseconds main 600000", ...more)
  yield* untilConnected(port, 1, "REPLICAS")
  const names = (master: number) =>
    Effect.map(sendCommand(port, "SENTINEL MASTER main"), (output) => output.includes(`\r\n${master}\r\n`))
  const plannedSwitch = Effect.gen(function*() {
    const begins = Effect.map(sendCommand(port, "SENTINEL FAILOVER main"), (output) => output.startsWith("+OK"))
    const isMaster = Effect.map(sendCommand(next.server.port, "ROLE"), (output) => output.includes("master"))
    yield* until("the replica is promoted", Effect.flatMap(isMaster, (is) => is ? isMaster : Effect.as(begins, false)))
    yield* until("Sentinel has announced it", names(next.server.port))
    yield* (yield* next.open()).acquire("new", { key: "marker" })
  })
  return { old, next, port, plannedSwitch }
})

const seesNewMaster = (backend: Pick<LockBackend["Service"], "inspect">) =>
  Effect.map(Effect.eventually(backend.inspect({ key: "marker", budget })), (holders) => holders.length > 0)

const byUrl = (url: string) =>
  Effect.map(Layer.build(FromUrl.layer(Redacted.make(url))), (context) => Context.get(context, LockBackend))

describe.skipIf(!isInstalled("redis-server"))("a planned switch by Sentinel", () => {
  it.live("the layer leaves the old master, unless failoverDetector is off, and its waiters are woken on the new one", () =>
    Effect.gen(function*() {
      const { next, plannedSwitch, port } = yield* pair()
      const [url, options] = [`redis+sentinel://${host}:${port}/main`, { sentinels: [{ host, port }], name: "main" }]
      const on = (yield* Effect.all([byUrl(url), Redis.make({ url }), Redis.make({ options })])).map((backend) =>
        operations(backend)
      )
      const off = (yield* Effect.all([
        byUrl(`${url}?failoverDetector=false`),
        Redis.make({ url: `${url}?failoverDetector=false` }),
        Redis.make({ options: { ...options, failoverDetector: false } })
      ])).map((backend) => operations(backend))
      const [holder, waiter] = on as [Operations, Operations]
      for (const locks of [...on, ...off]) yield* locks.holder
      yield* holder.acquire("a")
      yield* waiter.queue("b")
      yield* askers(port, on.length)
      yield* until("it is replicated", Effect.map(next.visitor.keys, (keys) => keys.includes("lock::{k}:q")))
      yield* plannedSwitch
      for (const { backend } of on) yield* until("the layer is on the new master", seesNewMaster(backend))
      for (const { backend } of off) assert.isFalse(yield* seesNewMaster(backend))

      const subscribers = Effect.map(next.visitor.call("PUBSUB", "CHANNELS", "lock:*"), (all) => String(all) !== "")
      yield* until("the waiter listens there", Effect.andThen(Effect.ignore(waiter.queue("b")), subscribers))
      yield* waiter.queue("b")
      yield* holder.release("a")
      yield* inTime("the waiter is woken", waiter.awaitTurn("b"))
    }))

  it.live("holders whose locks the new master lacks are stopped at once", () =>
    Effect.gen(function*() {
      const { old, plannedSwitch, port } = yield* pair()
      const client = yield* Effect.acquireRelease(
        Effect.sync(() => new Driver6({ sentinels: [{ host, port }], name: "main", failoverDetector: true })),
        (client) => Effect.sync(() => client.disconnect())
      )
      const url = `redis+sentinel://${host}:${port}/main`
      const holders = yield* holdAll([yield* Redis.make({ url }), yield* Redis.make({ client })])
      yield* old.visitor.call("FLUSHALL")
      yield* old.visitor.call("WAIT", 1, 0)
      yield* plannedSwitch
      yield* holders.untilLost
    }))

  it.live("the layer asks a Sentinel that was down when it connected, and one that restarts", () =>
    Effect.gen(function*() {
      const master = yield* redisServer()
      const [first, second] = [yield* sentinel(master.port), yield* sentinel(master.port)]
      const door = yield* relay(second.port)
      door.refuse()
      const sentinels = [first, door].map(({ port }) => ({ host, port }))
      const options = { sentinels, name: "main", updateSentinels: false }
      yield* operations(yield* Redis.make({ options })).holder
      door.accept()
      yield* askers(second.port, 1)
      yield* second.kill
      yield* second.start
      yield* askers(second.port, 1)
    }))

  for (const [driver, Driver] of [["ioredis", Driver6], ["ioredis5", Driver5]] as const) {
    /** The layer's own client, connected. */
    const clientOf = Effect.fnUntraced(function*(ports: ReadonlyArray<number>, more?: RedisOptions) {
      const options = { sentinels: ports.map((port) => ({ host, port })), name: "main", ...more }
      const client = yield* connect({ options }, "own", (own) => Effect.sync(() => new (Driver as typeof Driver6)(own)))
      const serverPort = Effect.map(
        Effect.eventually(client.command("CONFIG", ["GET", "port"], budget)),
        (answer) => Number((answer as Array<string>)[1])
      )
      const reaches = ({ server }: { readonly server: { readonly port: number } }) =>
        until("the client is on that master", Effect.map(serverPort, (port) => port === server.port))
      return { client, serverPort, reaches }
    })

    it.live(`with ${driver}, the layer leaves the old master though it could not have heard the announcement`, () =>
      Effect.gen(function*() {
        const rights = "-@all +sentinel|get-master-addr-by-name +sentinel|sentinels"
        const { next, old, plannedSwitch, port } = yield* pair(`user app on >secret resetchannels ${rights}`)

        const restricted = yield* clientOf([port], { sentinelUsername: "app", sentinelPassword: "secret" })
        yield* restricted.reaches(old)

        // Each connection falls silent after its first question.
        const asked = new Set<unknown>()
        const nat = yield* relay(port, {
          onPiece: (piece, _, client) => {
            if (piece.includes("+switch-master") || (isQuestion(piece) && asked.has(client))) return "lost"
            return void (isQuestion(piece) && asked.add(client))
          }
        })
        const behindNat = yield* clientOf([nat.port], { sentinelCommandTimeout: 600_000 })
        yield* behindNat.reaches(old)
        yield* until("it asks again", () => asked.size > 1)

        // Sentinel has named the old master, and the switch comes before the connection is ready.
        const door = yield* relay(old.server.port)
        door.set({ withholdReplies: true })
        const late = yield* clientOf([port], { natMap: { [`${host}:${old.server.port}`]: { host, port: door.port } } })
        const first = yield* Effect.forkChild(late.serverPort)
        yield* until("it connects to the old master", () => door.clients().length > 0)

        yield* plannedSwitch
        // The connection for wake-ups goes to the new master meanwhile.
        yield* late.client.subscribe("c", () => {}, () => {})
        door.heal("arrives")
        yield* Fiber.join(first)
        for (const { reaches } of [restricted, behindNat, late]) yield* reaches(next)
      }))

    it.live(`with ${driver}, the layer leaves the old master after a switch while both its connections reconnect`, () =>
      Effect.gen(function*() {
        const { next, old, plannedSwitch, port } = yield* pair()
        const door = yield* relay(old.server.port)
        const natMap = { [`${host}:${old.server.port}`]: { host, port: door.port } }
        const { client, reaches } = yield* clientOf([port], { natMap })
        yield* reaches(old)
        yield* client.subscribe("c", () => {}, () => {})

        door.set({ withholdReplies: true })
        door.reset()
        yield* until("both connect to the old master again", () => door.clients().length === 2)
        yield* plannedSwitch
        // The connection for wake-ups gives up on the silent server, and asks Sentinel again. The other one waits.
        const hasSubscriber = Effect.map(next.visitor.call("PUBSUB", "CHANNELS", "c"), (all) => String(all) === "c")
        yield* until("the connection for wake-ups is on the new master", hasSubscriber)
        door.heal("arrives")
        yield* reaches(next)
      }))

    it.live(`with ${driver}, a Sentinel that never named the layer's master can't make it leave`, () =>
      Effect.gen(function*() {
        const [master, other] = [yield* start(), yield* start()]
        let questions = 0
        const lagging = yield* relay((yield* sentinel(other.server.port)).port, {
          onPiece: (piece) => void (questions += Number(isQuestion(piece)))
        })
        const ports = [yield* closedPort, (yield* sentinel(master.server.port)).port, lagging.port]
        const { client, serverPort } = yield* clientOf(ports, { sentinelCommandTimeout: 600_000 })
        yield* serverPort
        yield* until("it has answered", () => questions > 2)
        assert.deepStrictEqual([yield* serverPort, client.connections()], [master.server.port, 1])
      }))

    const program = (when: string, ...ports: ReadonlyArray<number>) => {
      const worker = path.join(import.meta.dirname, "Redis.sentinel.worker.ts")
      const args = ["--conditions=effect-lock-source", worker, driver, when, ...ports.map(String)]
      return Effect.promise(() => run(process.execPath, args, { cwd: import.meta.dirname, timeout: 180_000 }))
    }
    const silent = { code: 0, stdout: "", stderr: "" }

    it.live(`with ${driver}, Sentinels that are down, frozen or need no password print nothing and keep no process alive`, () =>
      Effect.gen(function*() {
        const { open, server, visitor } = yield* start()
        const { port } = yield* sentinel(server.port)
        const guarded = yield* sentinel(server.port, "requirepass secret")
        const frozen = yield* relay(port)
        frozen.set({ withholdRequests: true })
        // This one restarts, and freezes before it has answered again.
        const restarting = yield* relay(port)
        const locks = yield* open()
        yield* locks.acquire("a")
        const ports = [yield* closedPort, guarded.port, port, frozen.port, restarting.port]
        const running = yield* Effect.forkChild(program("after a lock", ...ports))
        yield* until("the program waits", Effect.map(visitor.keys, (keys) => keys.includes("lock::{k}:q")))
        yield* askers(port, 2)
        restarting.set({ withholdRequests: true })
        restarting.reset()
        yield* until("it connects again", () => restarting.clients().length > 0)
        yield* locks.release("a")
        assert.deepStrictEqual(yield* Fiber.join(running), silent)
      }))

    it.live(`with ${driver}, a layer that closes while it connects to the master keeps no process alive`, () =>
      Effect.gen(function*() {
        const { port } = yield* sentinel((yield* redisServer()).port, "requirepass secret")
        assert.deepStrictEqual(yield* program("while it connects", yield* closedPort, port), silent)
      }))
  }
})
