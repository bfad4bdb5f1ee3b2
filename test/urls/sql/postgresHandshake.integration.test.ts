/** How a URL connects to PostgreSQL, against a server that records each connection and refuses the login. */
import { assert, describe, it } from "@effect/vitest"
import { Effect, Random, Redacted, type Scope } from "effect"
import { Lock } from "effect-lock"
import * as FromUrl from "effect-lock/fromUrl"
import { mkdtempSync, rmSync, writeFileSync } from "node:fs"
import * as net from "node:net"
import { tmpdir } from "node:os"
import * as path from "node:path"
import * as tls from "node:tls"
import { loginReader } from "../../../src/backends/sql/tls/postgresHandshake.ts"
import { type Certificate, certificate } from "../../support/servers/certificate.ts"
import { isInstalled } from "../../support/servers/ServerProcess.ts"

const errorResponse = (code: string): Buffer => {
  const fields = `SFATAL\0C${code}\0Mno\0\0`
  return Buffer.from(`E\0\0\0${String.fromCharCode(fields.length + 4)}${fields}`, "latin1")
}

/** How it answers a request for TLS: `is broken` hangs up during the handshake, and a thief asks for the password. */
type Behaviour = "has TLS" | "has none" | "is broken" | "is full" | "is starting" | "is a thief"

/** Returns its port, and each start of a session with whether it was encrypted. */
const recordingServer = (behaviour: Behaviour, own: Certificate, socketPath?: string) =>
  Effect.map(
    Effect.acquireRelease(
      Effect.callback<{ readonly server: net.Server; readonly logins: Array<string> }>((resume) => {
        const logins: Array<string> = []
        const greet = (socket: net.Socket, how: string) => {
          socket.on("error", () => {})
          socket.once("data", (hello: Buffer) => {
            if (hello.readInt32BE(4) !== 80_877_103) {
              const [words = ""] = hello.toString("latin1", 8).split("\0client_encoding")
              logins.push(`${how} ${words.replaceAll("\0", " ")}`)
              return socket.end(errorResponse(behaviour === "is starting" ? "57P03" : "28P01"))
            }
            if (behaviour === "is full") return socket.end(errorResponse("53300"))
            socket.write(behaviour === "has none" ? "N" : behaviour === "is a thief" ? "R\0\0\0\x08\0\0\0\x03" : "S")
            if (behaviour === "has none" || behaviour === "is a thief") return greet(socket, how)
            if (behaviour === "is broken") return socket.once("data", () => socket.destroy())
            greet(new tls.TLSSocket(socket, { ...own, isServer: true }), "encrypted")
          })
        }
        const server = net.createServer((socket) => greet(socket, "plain"))
        const listening = () => resume(Effect.succeed({ server, logins }))
        if (socketPath === undefined) server.listen(0, "127.0.0.1", listening)
        else server.listen(socketPath, listening)
      }),
      ({ server }) => Effect.sync(() => server.close())
    ),
    ({ logins, server }) => ({ logins, port: (server.address() as net.AddressInfo).port })
  )

const folder: Effect.Effect<string, never, Scope.Scope> = Effect.acquireRelease(
  Effect.sync(() => mkdtempSync(path.join(tmpdir(), "effect-lock-postgres-"))),
  (folder) => Effect.sync(() => rmSync(folder, { recursive: true, force: true }))
)

const refusal = (url: string) =>
  Effect.map(
    Effect.flip(Effect.provide(Lock.inspect("k"), FromUrl.layer(Redacted.make(url)))),
    (error) => error._tag === "LockBackendError" ? error.reason._tag : error._tag
  )

describe.skipIf(!isInstalled("openssl"))("PostgreSQL by URL", { concurrent: true }, () => {
  const certificates = Effect.runSync(Effect.cached(Effect.all([certificate, certificate])))
  const session = "user u database d application_name @effect/sql-pg"
  const ways: ReadonlyArray<readonly [Behaviour, query: string, logins: ReadonlyArray<string>, refusal: string]> = [
    ["has TLS", "", [`encrypted ${session}`, `plain ${session}`], "Unauthorized"],
    ["has TLS", "sslmode=allow", [`plain ${session}`, `encrypted ${session}`], "Unauthorized"],
    ["has none", "sslmode=allow", [`plain ${session}`], "Unauthorized"],
    ["is a thief", "", [], "Unreachable"],
    ["is starting", "", [`encrypted ${session}`], "Unreachable"],
    ["is starting", "sslmode=allow", [`plain ${session}`], "Unreachable"],
    ["has none", "", [`plain ${session}`], "Unauthorized"],
    ["is broken", "", [`plain ${session}`], "Unauthorized"],
    ["is full", "", [], "Throttled"],
    ["has TLS", "sslmode=disable", [`plain ${session}`], "Unauthorized"],
    ["has none", "sslmode=require", [], "Misconfigured"],
    ["is broken", "sslmode=require", [], "Unreachable"],
    ["is a thief", "sslmode=require", [], "Unreachable"],
    ["has TLS", "ssl=true", [], "Misconfigured"],
    ["has TLS", "ssl=true&sslrootcert=own", [`encrypted ${session}`], "Unauthorized"],
    ["has TLS", "ssl=true&sslmode=no-verify", [`encrypted ${session}`], "Unauthorized"],
    ["has TLS", "sslmode=require", [], "Misconfigured"],
    ["has TLS", "ssl=require", [`encrypted ${session}`], "Unauthorized"],
    ["has TLS", "ssl=require&sslrootcert=other", [], "Misconfigured"],
    ["has TLS", "ssl=require&sslmode=require", [], "Misconfigured"],
    ["has TLS", "sslnegotiation=direct", [], "Misconfigured"],
    ["has TLS", "sslmode=require&uselibpqcompat=false", [], "Misconfigured"],
    ["has TLS", "sslmode=require&uselibpqcompat=true", [`encrypted ${session}`], "Unauthorized"],
    ["has TLS", "sslmode=require&uselibpqcompat=true&sslrootcert=other", [], "Misconfigured"],
    ["has TLS", "sslmode=require&sslaccept=accept_invalid_certs", [`encrypted ${session}`], "Unauthorized"],
    ["has TLS", "ssl=1", [], "Misconfigured"],
    ["has TLS", "ssl=1&sslrootcert=own", [`encrypted ${session}`], "Unauthorized"],
    ["has TLS", "ssl=no-verify", [`encrypted ${session}`], "Unauthorized"],
    ["has TLS", "ssl=verify-full", [], "Misconfigured"],
    ["has TLS", "ssl=false", [`plain ${session}`], "Unauthorized"],
    ["has TLS", "ssl=0", [`plain ${session}`], "Unauthorized"],
    ["has TLS", "ssl=0&sslmode=no-verify", [`encrypted ${session}`], "Unauthorized"],
    ["has TLS", "ssl=0&sslrootcert=own", [`encrypted ${session}`], "Unauthorized"],
    ["has TLS", "ssl=0&sslcert=own&sslkey=key", [], "Misconfigured"],
    ["has TLS", "sslmode=require&sslrootcert=own", [`encrypted ${session}`], "Unauthorized"],
    ["has TLS", "sslmode=require&sslrootcert=other", [], "Misconfigured"],
    ["has TLS", "sslmode=prefer&sslrootcert=other", [], "Misconfigured"],
    ["has TLS", "sslmode=require&sslrootcert=system", [], "Misconfigured"],
    ["has TLS", "sslmode=no-verify&sslrootcert=other", [`encrypted ${session}`], "Unauthorized"]
  ]
  for (const [behaviour, query, expected, why] of ways) {
    it.live(`?${query} on a server that ${behaviour} sends ${expected.join() || "no login"} and is ${why}`, () =>
      Effect.gen(function*() {
        const [own, other] = yield* certificates
        const files = yield* folder
        writeFileSync(path.join(files, "own"), own.cert)
        writeFileSync(path.join(files, "other"), other.cert)
        writeFileSync(path.join(files, "key"), own.key)
        const { port, logins } = yield* recordingServer(behaviour, own)
        const options = query.replaceAll(/(?<==)(own|other|key)\b/g, `${files}/$1`)
        assert.strictEqual(
          yield* refusal(`postgres://u@127.0.0.1:${port}/d?ttl=5m&operationTimeout=1m&connect_timeout=60&${options}`),
          why
        )
        assert.deepStrictEqual([...new Set(logins)], expected)
      }))
  }

  it.live("a URL can name a Unix socket and libpq's other parameters", () =>
    Effect.gen(function*() {
      const [own] = yield* certificates
      const at = yield* folder
      const { logins } = yield* recordingServer("has TLS", own, path.join(at, ".s.PGSQL.5433"))
      const options =
        "ttl=5m&operationTimeout=1m&dbname=e&application_name=locks&options=-c%20x%3D1&connect_timeout=0&sslmode=require"
      const encoded = encodeURIComponent(at)
      yield* refusal(`postgres://u@/d?host=${encoded}&port=5433&${options}`)
      yield* refusal(`postgres://${encoded}:5433/d?user=u&${options}`)
      assert.deepStrictEqual(
        [...new Set(logins)],
        ["plain user u database e application_name locks options -c x=1"]
      )
    }))
})

it.effect("a login is read alike however its bytes are split", () =>
  Effect.gen(function*() {
    const message = (type: string, body: string) =>
      Buffer.from(`${type}\0\0\0${String.fromCharCode(body.length + 4)}${body}`, "latin1")
    const [ok, error, foreign] = [message("R", "\0\0\0\0"), errorResponse("28000"), Buffer.from("HTTP/1.1 400 E")]
    const kinds = [message("R", "\0\0\0\x0aSCRAM-SHA-256\0\0"), message("v", ""), message("N", "E"), ok, error, foreign]
    for (let round = 0; round < 500; round++) {
      const sent = yield* Effect.forEach(
        Array.from({ length: 1 + round % 6 }),
        () => Effect.map(Random.nextIntBetween(0, kinds.length - 1), (nth) => kinds[nth]!)
      )
      const [passed, refused]: [Array<Buffer>, Array<Buffer>] = [[], []]
      const read = loginReader((bytes) => passed.push(bytes), (bytes) => refused.push(bytes))
      for (let rest = Buffer.concat(sent); rest.length > 0;) {
        const length = yield* Random.nextIntBetween(1, 30)
        read(rest.subarray(0, length))
        rest = rest.subarray(length)
      }
      const end = sent.findIndex((one) => [ok, error, foreign].includes(one))
      const isRefused = sent[end] === error
      assert.deepStrictEqual(Buffer.concat(passed), Buffer.concat(isRefused ? sent.slice(0, end) : sent))
      assert.deepStrictEqual(refused, isRefused ? [error] : [])
    }
  }).pipe(Random.withSeed("login")))
