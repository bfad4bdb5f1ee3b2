/** A Redis Cluster of one node, and clients of a Cluster. */
import { Effect } from "effect"
import { Cluster } from "ioredis"
import { start } from "../backends/redisLocks.ts"
import { until } from "../until.ts"
import { slots } from "./RedisServer.ts"

export const clientOf = (nodes: ReadonlyArray<{ readonly port: number }>, keyPrefix = "") =>
  Effect.acquireRelease(
    Effect.sync(() =>
      new Cluster(nodes.map(({ port }) => ({ port, host: "127.0.0.1" })), { keyPrefix, slotsRefreshTimeout: 60_000 })
        .on("error", () => {})
    ),
    (client) => Effect.sync(() => client.disconnect())
  )

/** One node that serves these slots. */
export const startNode = (from: number, to: number) =>
  Effect.gen(function*() {
    const started = yield* start(
      "--cluster-enabled",
      "yes",
      "--cluster-require-full-coverage",
      "no",
      "--cluster-announce-ip",
      "127.0.0.1"
    )
    yield* started.visitor.call("CLUSTER", "ADDSLOTS", ...slots(from, to))
    const state = Effect.map(started.visitor.call("CLUSTER", "INFO"), (info) => /cluster_state:ok/.test(String(info)))
    yield* until("the cluster is up", state)
    const cluster = (keyPrefix = "") => clientOf([started.server], keyPrefix)
    return { ...started, cluster }
  })
