import { Effect } from "effect"
import { Redis } from "ioredis"
import { redisServer } from "../../test/support/servers/RedisServer.ts"
import { atDistance } from "../harness/distance.ts"
import { crowdTable } from "./crowd.ts"
import type { Counter } from "./rounds.ts"
import { roundsTable } from "./rounds.ts"
import { entries, measured, sliced, type Suite } from "./Suite.ts"

/** Commands that no contestant calls from a script. */
const countedCommands = new Set(
  "eval evalsha fcall subscribe unsubscribe psubscribe ssubscribe sunsubscribe hello auth client|setinfo client|setname"
    .split(" ").concat(["select", "ping", "script|load", "script|exists", "client|id", "info"])
)

/** The commands since the last reset, as the server itself counts them, without those of this client. */
const counterOf = (client: Redis): Counter => ({
  reset: async () => void await client.config("RESETSTAT"),
  read: async (sends) => {
    const [stats, connections] = [await client.info("commandstats"), await client.info("stats")]
    let requests = 0
    let commands = 0
    for (const [, command = "", calls] of stats.matchAll(/^cmdstat_(\S+?):calls=(\d+)/gm)) {
      if (command === "config|resetstat") continue
      commands += Number(calls)
      if (countedCommands.has(command) || sends.includes(command)) requests += Number(calls)
    }
    const opened = /total_connections_received:(\d+)/.exec(connections)?.[1] ?? 0
    return { requests, commands, connections: Number(opened) }
  }
})

/** A Redis for one suite. */
export const served = Effect.gen(function*() {
  const { url } = yield* redisServer()
  const client = yield* Effect.acquireRelease(
    Effect.sync(() => new Redis(url)),
    (made) => Effect.sync(() => made.disconnect())
  )
  return { location: yield* atDistance({ url }), counter: counterOf(client), clear: () => client.flushall() }
})

export const redis: Suite = {
  name: "redis",
  programs: ["redis-server"],
  run: (effort, log) =>
    Effect.gen(function*() {
      const { clear, counter, location } = yield* served
      return yield* Effect.promise(async () => {
        const all = await entries("floors/redis.ts", "contestants/redis.ts", "peers/redis.ts", "effect3/redis.ts")
        return measured([
          sliced({
            id: "redis-sequential",
            title: "Redis: one caller after another",
            about: "Acquire and release one lock in a loop, over one connection.",
            all,
            effort,
            keys: 1,
            log,
            location,
            reset: clear,
            chart: 1
          }),
          sliced({
            id: "redis-keys",
            title: "Redis: 100 concurrent keys",
            about: "100 callers of one process over one connection, each with its own lock.",
            all,
            effort,
            keys: 100,
            log,
            location,
            reset: clear,
            chart: 1
          }),
          roundsTable({
            id: "redis-waiters",
            title: `Redis: ${effort.waiters} waiters in one process`,
            all,
            effort,
            log,
            location,
            work: 1,
            counter,
            clear
          }),
          ...effort.crowds.map(([processes, waiters]) =>
            crowdTable({
              id: `redis-crowd-${processes}x${waiters}`,
              title: `Redis: ${processes} processes × ${waiters} waiters`,
              all,
              effort,
              log,
              location,
              processes,
              waiters,
              counter,
              clear
            })
          )
        ])
      })
    })
}
