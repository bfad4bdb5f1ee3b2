/** Builds the layers for Redis URLs: one server, Sentinel, Cluster and Redlock. */
import * as Duration from "effect/Duration"
import * as Effect from "effect/Effect"
import * as Layer from "effect/Layer"
import * as Redacted from "effect/Redacted"
import type { RedisOptions } from "ioredis"
import { ioredis } from "../../backends/support/drivers/ioredis.ts"
import type { Address } from "./parse.ts"
import { type Form, forms } from "./schemes.ts"
import { tlsOf } from "./tls.ts"
import { duration, flag, type Open, secret, text } from "./urlOptions.ts"

/** One server, or the master that Sentinel names. */
export const redis: Open = (address, common) =>
  Effect.gen(function*() {
    const Redis = yield* Effect.promise(() => import("../../layers/Redis.ts"))
    const options = { ...yield* connectionOf(address), ...locationOf(address) }
    return Redis.layer({ options, acceptEviction: flag(address, "acceptEviction"), ...common })
  })

/** Redis Cluster. The client is created here, because the layer can only create clients for single servers. */
export const cluster: Open = (address, common) =>
  Effect.gen(function*() {
    const { Cluster } = yield* ioredis
    const Redis = yield* Effect.promise(() => import("../../layers/Redis.ts"))
    const { identityOf, lookupWith } = yield* Effect.promise(() => import("./clusterNodes.ts"))
    const redisOptions = yield* connectionOf(address)
    if (redisOptions.tls !== undefined) Object.assign(redisOptions.tls, identityOf(address))
    const dnsLookup = lookupWith(text(address, "ca") !== undefined)
    const client = Effect.acquireRelease(
      Effect.sync(() => {
        const client = new Cluster([...address.hosts.map(serverOf)], { lazyConnect: true, dnsLookup, redisOptions })
        // Each failure is also reported to the caller that sent the command.
        client.on("error", () => {})
        // While a slot moves, ioredis sends ASKING and leaves its failure unhandled, which would end the process.
        client.on("+node", (node) => node.asking = node.asking.bind(node, () => {}))
        return client
      }),
      (client) => Effect.sync(() => client.disconnect())
    )
    return Layer.unwrap(
      Effect.map(
        client,
        (client) => Redis.layer({ client, acceptEviction: flag(address, "acceptEviction"), ...common })
      )
    )
  })

/** Independent masters. */
export const redlock: Open = (address, common) =>
  Effect.gen(function*() {
    const Redlock = yield* Effect.promise(() => import("../../layers/Redlock.ts"))
    const connection = yield* connectionOf(address)
    return Redlock.layer({
      nodes: address.hosts.map((host) => ({ options: { ...connection, ...serverOf(host) } })),
      maxTtl: duration(address, "maxTtl"),
      perNodeTimeout: duration(address, "perNodeTimeout"),
      restartGuard: flag(address, "restartGuard"),
      ...common
    })
  })

// -----------------------------------------------------------------------------
// internal
// -----------------------------------------------------------------------------

const serverOf = ({ host, port = 0 }: Address["hosts"][number]) => ({ host, port })

/** The login and connection options, which are the same for all servers of a URL. */
const connectionOf = (address: Address) =>
  Effect.map(tlsOf(address), (files) => {
    const { password, scheme, user } = address
    const form: Form = forms[scheme]
    const isUnchecked = text(address, "ssl_cert_reqs")?.toLowerCase().endsWith("none") === true
    const tls = isUnchecked ? Object.assign(files, { rejectUnauthorized: false }) : files
    const family = text(address, "family")
    const connectTimeout = duration(address, "connectTimeout")
    return {
      ...(user === undefined ? {} : { username: user }),
      ...(password === undefined ? {} : { password: Redacted.value(password) }),
      ...(family === undefined ? {} : { family: Number(family) }),
      ...(connectTimeout === undefined ? {} : { connectTimeout: Math.ceil(Duration.toMillis(connectTimeout)) }),
      ...(form.isEncrypted === true ? { tls, sentinelTLS: tls, enableTLSForSentinelMode: true } : {})
    }
  })

/** The server's address, or the Sentinels that know it. */
const locationOf = (address: Address): RedisOptions => {
  const [, first = "", second = ""] = address.path.split("/")
  if (address.scheme === "redis+unix") return { path: address.path, db: Number(text(address, "db") ?? 0) }
  if (!address.scheme.endsWith("+sentinel")) {
    return { ...address.hosts.map(serverOf)[0], db: Number(first) }
  }
  const sentinelUser = text(address, "sentinelUser")
  const sentinelPassword = secret(address, "sentinelPassword")
  return {
    sentinels: address.hosts.map(serverOf),
    name: first,
    db: Number(second),
    ...(sentinelUser === undefined ? {} : { sentinelUsername: sentinelUser }),
    ...(sentinelPassword === undefined ? {} : { sentinelPassword: Redacted.value(sentinelPassword) })
  }
}
