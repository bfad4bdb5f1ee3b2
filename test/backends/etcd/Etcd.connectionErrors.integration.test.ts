/** The reason and the outcome of the error when a connection to etcd fails, at each of its stages. */
import { assert, describe, it } from "@effect/vitest"
import { Effect, Redacted } from "effect"
import type { LockBackendError } from "effect-lock"
import type * as Etcd from "effect-lock/layers/Etcd"
import { backend } from "../../support/backends/etcdLocks.ts"
import { certificate } from "../../support/servers/certificate.ts"
import {
  cutsOnRequest,
  hasNoAddress,
  outcomeOfOneAttempt,
  refuses,
  saysNothing,
  server,
  type Stage
} from "../../support/servers/connectionFailures.ts"
import { isInstalled } from "../../support/servers/ServerProcess.ts"

/** An HTTP server that answers everything alike, or closes the connection instead where it is asked for `cut`. */
const answering = (status: number, body: string, cut = "nothing"): Stage =>
  server((socket) =>
    socket.on("data", (chunk) => {
      const text = String(chunk)
      if (text.includes(cut)) socket.destroy()
      // A body may come by itself.
      else if (text.startsWith("POST ")) {
        socket.write(`HTTP/1.1 ${status} X\r\ncontent-length: ${body.length}\r\n\r\n${body}`)
      }
    })
  )

const login = { auth: { user: "u", password: Redacted.make("p") } }
const granted = JSON.stringify({ header: { cluster_id: "1", raft_term: "1", revision: "5" }, TTL: "86400" })
const error = (code: number, message: string) => JSON.stringify({ code, message: `etcdserver: ${message}` })

type Expected = readonly [stage: string, at: Stage, expected: string, options?: Partial<Etcd.Options>, budget?: number]

const open = (at: Stage, options: Partial<Etcd.Options> = {}) =>
  Effect.flatMap(at, ({ host, port }) => backend({ endpoints: [`http://${host}:${port}`], ...options }))

/** Nothing can have been taken, so no release is sent. One that was sent would hang for an hour. */
const stages: ReadonlyArray<Expected> = [
  ["refuses the connection", refuses, "Unreachable, none"],
  ["has no address", hasNoAddress, "Unreachable, none"],
  ["cuts the login", cutsOnRequest, "Unreachable, none", login],
  ["refuses the login", answering(400, error(3, "authentication failed")), "Unauthorized, none", login],
  ["requires a login", answering(400, error(3, "user name is empty")), "Unauthorized, none"],
  ["denies every request", answering(403, error(7, "permission denied")), "Unauthorized, none"],
  ["is behind a proxy that denies every request", answering(403, "<html>"), "Unauthorized, none"],
  ["has no gateway", answering(404, "404 page not found"), "Misconfigured, none"],
  ["is full", answering(429, error(8, "mvcc: database space exceeded")), "Misconfigured, none"]
]

const silences: ReadonlyArray<Expected> = [
  ["does not answer the login", saysNothing, "Unreachable, none", login, 600],
  ["does not answer a request for a lock", saysNothing, "TimedOut, unknown", {}, 600],
  ["cuts the connection when it is asked for a lock", answering(200, granted, "kv/txn"), "Unreachable, unknown"]
]

describe("failed connections to etcd", { concurrent: true }, () => {
  it.effect.each(stages)(
    "the error has the right reason and outcome if etcd %s",
    ([, at, expected, options]) =>
      Effect.gen(function*() {
        const { backend: service } = yield* open(at, options)
        assert.strictEqual(yield* outcomeOfOneAttempt(Effect.succeed(service)), expected)
      })
  )

  it.effect.skipIf(!isInstalled("openssl"))(
    "the error is Unreachable with the outcome none if etcd's certificate is not trusted",
    () =>
      Effect.gen(function*() {
        const { host, port } = yield* server(() => {}, yield* certificate)
        const { backend: service } = yield* backend({ endpoints: [`https://${host}:${port}`] })
        assert.strictEqual(yield* outcomeOfOneAttempt(Effect.succeed(service)), "Unreachable, none")
      })
  )

  it.live.each(silences)(
    "the error has the right reason and outcome if etcd %s",
    ([, at, expected, options, budget = 3_600_000]) =>
      Effect.gen(function*() {
        const { tryAcquire } = yield* open(at, options)
        const { outcome, reason }: LockBackendError = yield* Effect.flip(tryAcquire("a", { budget }))
        assert.strictEqual(`${reason._tag}, ${outcome}`, expected)
      })
  )
})
