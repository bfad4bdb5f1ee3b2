/**
 * A real Redis Cluster: three masters, each with a replica. No node fails by itself, however slow the machine is. A test
 * moves slots and replaces masters, one at a time.
 */
import { Effect, type Scope } from "effect"
import { Redis as Driver } from "ioredis"
import { until } from "../until.ts"
import { redisServer, slots } from "./RedisServer.ts"
import type { ServerProcess } from "./ServerProcess.ts"

const host = "127.0.0.1"

export interface Node extends ServerProcess {
  readonly call: (name: string, ...args: ReadonlyArray<string | number>) => Effect.Effect<unknown>
}

/** A slot on its way to another master. */
export interface Move {
  readonly from: Node
  readonly to: Node
  /** Its keys that have not moved yet. */
  readonly remainingKeys: Effect.Effect<ReadonlyArray<string>>
  readonly carry: (name: string) => Effect.Effect<void>
  /** Moves the remaining keys, and informs every node. */
  readonly finish: Effect.Effect<void>
}

export interface RedisCluster {
  readonly nodes: ReadonlyArray<Node>
  readonly url: string
  /** `tag` is what stands in the braces of the slot's keys. */
  readonly masterOf: (tag: string) => Effect.Effect<Node>
  readonly move: (tag: string) => Effect.Effect<Move>
  /**
   * Kills the slot's master and promotes its replica. That has every write from before `unreplicated`, and none from
   * then on. Gives what starts the old master again, as the replica.
   */
  readonly failOver: <E = never, R = never>(
    tag: string,
    unreplicated?: Effect.Effect<unknown, E, R>
  ) => Effect.Effect<Effect.Effect<void>, E, R>
}

export const redisCluster: Effect.Effect<RedisCluster, never, Scope.Scope> = Effect.gen(function*() {
  const nodes = yield* Effect.all(Array.from({ length: 6 }, () => node), { concurrency: "unbounded" })
  const pairs = [0, 1, 2].map((nth) => ({ master: nodes[nth]!, replica: nodes[nth + 3]! }))
  /** The pair that has each slot that was moved. */
  const moved = new Map<number, number>()
  for (const [nth, { call }] of nodes.entries()) yield* call("CLUSTER", "SET-CONFIG-EPOCH", nth + 1)
  for (const [nth, { master }] of pairs.entries()) {
    yield* master.call("CLUSTER", "ADDSLOTS", ...slots(nth * third, Math.min((nth + 1) * third, 16_384) - 1))
  }
  for (const one of nodes) {
    for (const { port } of nodes) if (port > one.port) yield* one.call("CLUSTER", "MEET", host, port)
  }
  for (const one of nodes) yield* says(one, /cluster_slots_ok:16384/, "CLUSTER", "INFO")
  for (const { master, replica } of pairs) yield* replica.call("CLUSTER", "REPLICATE", yield* idOf(master))
  for (const one of nodes) yield* says(one, /cluster_state:ok/, "CLUSTER", "INFO")

  const find = Effect.fnUntraced(function*(tag: string) {
    const slot = Number(yield* pairs[0]!.master.call("CLUSTER", "KEYSLOT", `{${tag}}`))
    return { slot, nth: moved.get(slot) ?? Math.floor(slot / third) }
  })

  /**
   * Waits until these nodes know that `master` has the slot. A node that does not know it would undo the move later.
   */
  const agreed = (slot: number, master: Node, among: ReadonlyArray<Node>) =>
    Effect.forEach(
      among,
      ({ call }) =>
        until(
          `the master of slot ${slot} is known`,
          Effect.map(call("CLUSTER", "SLOTS"), (ranges) =>
            (ranges as Array<[number, number, [string, number]]>)
              .some(([from, to, [, port]]) => from <= slot && slot <= to && port === master.port)),
          { within: "4 minutes" }
        ),
      { discard: true }
    )

  const move = Effect.fnUntraced(function*(tag: string) {
    const { nth, slot } = yield* find(tag)
    const [from, to, other] = [0, 1, 2].map((step) => pairs[(nth + step) % 3]!.master) as [Node, Node, Node]
    const [fromId, toId] = [yield* idOf(from), yield* idOf(to)]
    yield* to.call("CLUSTER", "SETSLOT", slot, "IMPORTING", fromId)
    yield* from.call("CLUSTER", "SETSLOT", slot, "MIGRATING", toId)
    const remainingKeys = Effect.map(
      from.call("CLUSTER", "GETKEYSINSLOT", slot, 10_000),
      (names) => names as Array<string>
    )
    const carry = (name: string) => Effect.asVoid(from.call("MIGRATE", host, to.port, name, 0, 120_000))
    const finish = Effect.gen(function*() {
      for (let names = yield* remainingKeys; names.length > 0; names = yield* remainingKeys) {
        yield* Effect.forEach(names, carry)
      }
      for (const { call } of [to, from, other]) yield* call("CLUSTER", "SETSLOT", slot, "NODE", toId)
      moved.set(slot, (nth + 1) % 3)
      yield* agreed(slot, to, nodes)
    })
    return { from, to, remainingKeys, carry, finish }
  })

  const failOver: RedisCluster["failOver"] = Effect.fnUntraced(function*(tag, unreplicated) {
    const { nth, slot } = yield* find(tag)
    const { master, replica } = pairs[nth]!
    const offsetOf = (one: Node) =>
      Effect.map(one.call("INFO", "replication"), (info) => /master_repl_offset:(\d+)/.exec(String(info))![1])
    const inStep = Effect.zipWith(offsetOf(master), offsetOf(replica), (one, other) => one === other)
    yield* says(replica, /master_link_status:up/, "INFO", "replication")
    if (unreplicated === undefined) yield* master.call("CLIENT", "PAUSE", 600_000, "WRITE")
    yield* until("the replica has every write", inStep, { within: "4 minutes" })
    if (unreplicated !== undefined) {
      // With a user that the master does not know, the replica can't connect again.
      yield* replica.call("CONFIG", "SET", "masteruser", "nobody")
      yield* replica.call("CONFIG", "SET", "masterauth", "wrong")
      yield* master.call("CLIENT", "KILL", "TYPE", "replica")
      yield* unreplicated
    }
    yield* master.kill
    yield* replica.call("CLUSTER", "FAILOVER", "TAKEOVER")
    for (const name of ["masteruser", "masterauth"]) yield* replica.call("CONFIG", "SET", name, "")
    pairs[nth] = { master: replica, replica: master }
    yield* agreed(slot, replica, nodes.filter((one) => one !== master))
    return Effect.andThen(master.start, says(master, /master_link_status:up/, "INFO", "replication"))
  })

  return {
    nodes,
    url: `redis+cluster://${nodes.map(({ port }) => `${host}:${port}`)}`,
    masterOf: (tag) => Effect.map(find(tag), ({ nth }) => pairs[nth]!.master),
    move,
    failOver
  }
})

const third = 5462

const node: Effect.Effect<Node, never, Scope.Scope> = Effect.gen(function*() {
  const server = yield* redisServer(
    "--cluster-enabled",
    "yes",
    "--cluster-announce-ip",
    host,
    "--cluster-node-timeout",
    "600000",
    "--cluster-migration-barrier",
    "9",
    "--repl-diskless-sync-delay",
    "0"
  )
  const driver = yield* Effect.acquireRelease(
    Effect.sync(() =>
      new Driver({ host, port: server.port, maxRetriesPerRequest: null, retryStrategy: () => 50 })
        .on("error", () => {})
    ),
    (driver) => Effect.sync(() => driver.disconnect())
  )
  return { ...server, call: (name, ...args) => Effect.promise(() => driver.call(name, ...args) as Promise<unknown>) }
})

const idOf = ({ call }: Node): Effect.Effect<string> => Effect.map(call("CLUSTER", "MYID"), String)

const says = ({ call }: Node, text: RegExp, name: string, ...args: ReadonlyArray<string>): Effect.Effect<void> =>
  until(String(text), Effect.map(call(name, ...args), (reply) => text.test(String(reply))), { within: "4 minutes" })
