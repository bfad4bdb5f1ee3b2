/**
 * Loads the packages of NATS.
 */
import type * as JetStream from "@nats-io/jetstream"
import type * as Kv from "@nats-io/kv"
import type * as Transport from "@nats-io/transport-node"
import { type Driver, load } from "./load.ts"

export const natsKv: Driver<typeof Kv> = load("@nats-io/kv", ["Kvm"], async () => {
  try {
    return await import("@nats-io/kv")
  } catch (error) {
    return Promise.reject(error)
  }
})

export const natsJetStream: Driver<typeof JetStream> = load("@nats-io/jetstream", ["jetstream"], async () => {
  try {
    return await import("@nats-io/jetstream")
  } catch (error) {
    return Promise.reject(error)
  }
})

export const natsTransport: Driver<typeof Transport> = load("@nats-io/transport-node", ["connect"], async () => {
  try {
    return await import("@nats-io/transport-node")
  } catch (error) {
    return Promise.reject(error)
  }
})
