/**
 * Replaces the silent connections of a Cluster client that we created from a URL. ioredis keeps such a connection for as
 * long as its node is a master, so a process that has lost a connection to a healthy node would never reach it again.
 */
import type { Cluster, Redis } from "ioredis"
import { oldestCommand, socketOf } from "./ioredisInternals.ts"
import { startReplyTimeout } from "./replyTimeout.ts"

/** Marks a Cluster client as ours. The user's clients keep their connections, because other code may be using them. */
export const asOwnCluster = (cluster: Cluster): Cluster => {
  ownClusters.add(cluster)
  return cluster
}

/** Closes each connection that awaits a reply, unless it soon receives any data. ioredis then opens a new one. */
export const dropSilentNodes = (cluster: Cluster): void => {
  if (ownClusters.has(cluster)) cluster.nodes().forEach(dropUnlessAnswering)
}

// -----------------------------------------------------------------------------
// internal
// -----------------------------------------------------------------------------

const ownClusters = new WeakSet<Cluster>()

const watchedSockets = new WeakSet<object>()

const dropUnlessAnswering = (node: Redis): void => {
  const socket = socketOf(node)
  if (socket?.writable !== true || watchedSockets.has(socket) || oldestCommand(node) === undefined) return
  watchedSockets.add(socket)
  const stop = startReplyTimeout(node)
  socket.once("data", () => {
    watchedSockets.delete(socket)
    stop()
  })
}
