/** A Redis master and a replica that follows it, and the ways in which they change places. */
import { Effect, type Scope, Semaphore } from "effect"
import { inRealTime, until } from "../until.ts"
import { redisServerAs, sendCommand } from "./RedisServer.ts"
import type { ServerProcess } from "./ServerProcess.ts"

type RedisServer = ServerProcess & { readonly url: string }

export interface RedisPair {
  /** As it is at this moment. */
  readonly master: () => RedisServer
  readonly replica: () => RedisServer
  /** A planned switch (`FAILOVER`): the master takes no writes until the replica has all of them. Nothing is lost. */
  readonly switchOver: Effect.Effect<void>
  /** The replica follows no more: what the master writes from now on is lost with it. */
  readonly part: Effect.Effect<void>
  /** The master is killed, and the replica promoted with what it has. */
  readonly crash: Effect.Effect<void>
  /** The master is killed when the replica has all of its writes. Ends when a Sentinel has promoted the replica. */
  readonly crashInStep: Effect.Effect<void>
  /** The old master follows the new one. */
  readonly comeBack: Effect.Effect<void>
}

export const redisPair = (...args: ReadonlyArray<string>): Effect.Effect<RedisPair, never, Scope.Scope> =>
  Effect.gen(function*() {
    // A server that comes back must not be a master for a moment.
    const leaders: Array<number | undefined> = [undefined, undefined]
    const start = (index: number) =>
      redisServerAs(() => [
        "--repl-diskless-sync-delay",
        "0",
        ...args,
        ...leaders[index] === undefined ? [] : ["--replicaof", "127.0.0.1", String(leaders[index])]
      ])
    const first = yield* start(0)
    leaders[1] = first.port
    const second = yield* start(1)
    const servers = [first, second] as const
    let leading: 0 | 1 = 0
    const master = () => servers[leading]
    const replica = () => servers[1 - leading]!
    const trade = () => {
      leaders[leading] = replica().port
      leaders[1 - leading] = undefined
      leading = leading === 0 ? 1 : 0
    }
    const follows = Effect.suspend(() => awaitRole(replica().port, /master_link_status:up/))
    yield* follows
    // The master is only known while no change is in progress.
    const turns = yield* Semaphore.make(1)
    return {
      master,
      replica,
      switchOver: turns.withPermit(Effect.gen(function*() {
        const next = replica().port
        // It is refused while the replica is not in step.
        while (!isMaster(yield* sendCommand(next, "INFO replication"))) {
          yield* sendCommand(master().port, `FAILOVER TO 127.0.0.1 ${next}`)
          yield* inRealTime(Effect.sleep("20 millis"))
        }
        trade()
        yield* follows
      })),
      part: Effect.suspend(() => Effect.asVoid(sendCommand(replica().port, "REPLICAOF NO ONE"))),
      crash: turns.withPermit(Effect.gen(function*() {
        yield* master().kill
        yield* sendCommand(replica().port, "REPLICAOF NO ONE")
        yield* awaitRole(replica().port, /role:master/)
        trade()
      })),
      crashInStep: turns.withPermit(Effect.gen(function*() {
        // No answer may also be a busy machine.
        while (!(yield* sendCommand(master().port, "CLIENT PAUSE 60000 WRITE")).startsWith("+OK")) continue
        const offsets = Effect.all([offsetOf(master().port), offsetOf(replica().port)])
        yield* until("the replica is in step", offsets, ([ofMaster, ofReplica]) => ofMaster <= ofReplica)
        yield* master().kill
        yield* awaitRole(replica().port, /role:master/)
        trade()
      })),
      comeBack: Effect.suspend(() => Effect.andThen(replica().start, follows))
    }
  })

const isMaster = (info: string) => /role:master/.test(info)

/** A server's replication offset. Not a number if the server does not answer. */
const offsetOf = (port: number): Effect.Effect<number> =>
  Effect.map(sendCommand(port, "INFO replication", 1000), (info) => Number(/master_repl_offset:(\d+)/.exec(info)?.[1]))

/** Waits until the server reports this about itself. */
const awaitRole = (port: number, what: RegExp): Effect.Effect<void> =>
  Effect.asVoid(
    until(`the server on ${port} says ${what}`, sendCommand(port, "INFO replication", 1000), (info) => what.test(info))
  )
