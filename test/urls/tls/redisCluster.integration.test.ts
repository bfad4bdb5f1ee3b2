/** Which names the certificates of a Redis Cluster must have for a URL to connect. */
import { assert, describe, it } from "@effect/vitest"
import { Effect } from "effect"
import { Lock } from "effect-lock"
import * as FromUrl from "effect-lock/fromUrl"
import { readFileSync } from "node:fs"
import * as tls from "node:tls"
import { visitor as visitorOf } from "../../support/backends/redisLocks.ts"
import { certificateFor } from "../../support/servers/certificate.ts"
import { redisServerWithTls, slots, speaksTls } from "../../support/servers/RedisServer.ts"
import { isInstalled } from "../../support/servers/ServerProcess.ts"
import { until } from "../../support/until.ts"

const isAble = isInstalled("redis-server") && isInstalled("openssl") && speaksTls()

/** One node whose certificate is for `name`. */
const clusterOf = (name: string, isAnnouncedByName: boolean) =>
  Effect.gen(function*() {
    const server = yield* redisServerWithTls(
      yield* certificateFor(name),
      "--cluster-enabled",
      "yes",
      "--tls-cluster",
      "yes",
      "--cluster-announce-ip",
      "127.0.0.1"
    )
    const visitor = yield* visitorOf(server.port)
    if (isAnnouncedByName) {
      const names = ["cluster-announce-hostname", "localhost", "cluster-preferred-endpoint-type", "hostname"]
      // Redis 6 can't.
      yield* Effect.exit(visitor.call("CONFIG", "SET", ...names))
    }
    yield* visitor.call("CLUSTER", "ADDSLOTS", ...slots(0, 16_383))
    const state = Effect.map(visitor.call("CLUSTER", "INFO"), (info) => /cluster_state:ok/.test(String(info)))
    yield* until("the cluster is up", state)
    return server
  })

/** Asks for a lock. Returns "the lock", or the reason for the failure. */
const tryLock = (host: string, { tlsPort }: { readonly tlsPort: number }, more = "") =>
  Lock.guard(Effect.succeed("the lock"), "k", { wait: 0, ttl: "5 minutes", operationTimeout: "1 minute" }).pipe(
    Effect.catchTag("LockBackendError", ({ reason }) => Effect.succeed(`${reason._tag}: ${reason.detail}`)),
    Effect.provide(FromUrl.layer(`rediss+cluster://${host}:${tlsPort}?connectTimeout=1m${more}`))
  )

const otherNames = /^Misconfigured: no TLS.*does not match this host name/

describe.skipIf(!isAble).concurrent("a Redis Cluster by URL", () => {
  const cases = [
    ["DNS:localhost", "by name", "localhost", /^the lock$/],
    ["DNS:localhost", "by address", "localhost", /^the lock$/],
    ["DNS:localhost", "by address", "127.0.0.1", otherNames],
    ["DNS:other", "by address", "localhost", otherNames],
    // Of a CA of the user's own.
    ["IP:127.0.0.1", "by address", "localhost", /^the lock$/]
  ] as const
  for (const [name, how, host, expected] of cases) {
    it.live(`a certificate for ${name} is ${expected === otherNames ? "refused" : "accepted"} at ${host}, with nodes announced ${how}`, () =>
      Effect.gen(function*() {
        const server = yield* clusterOf(name, how === "by name")
        assert.match(yield* tryLock(host, server, `&ca=${server.ca}`), expected)
      }))
  }

  it.live("a certificate of a public CA must match the URL's name, not the address behind it", () =>
    Effect.gen(function*() {
      const [named, nameless] = [yield* clusterOf("DNS:localhost", false), yield* clusterOf("IP:127.0.0.1", false)]
      yield* Effect.acquireRelease(
        Effect.sync(() => {
          const before = tls.getCACertificates("default")
          tls.setDefaultCACertificates([...before, ...[named, nameless].map(({ ca }) => readFileSync(ca, "utf8"))])
          return before
        }),
        (before) => Effect.sync(() => tls.setDefaultCACertificates(before))
      )
      assert.strictEqual(yield* tryLock("localhost", named), "the lock")
      assert.match(yield* tryLock("localhost", nameless), otherNames)
      assert.strictEqual(yield* tryLock("127.0.0.1", nameless), "the lock")
    }))
})
