/** Certificates in files that a URL names, which something replaces while the program runs. */
import { assert, describe, it } from "@effect/vitest"
import { Effect, Redacted, Schedule } from "effect"
import { Lock } from "effect-lock"
import * as FromUrl from "effect-lock/fromUrl"
import * as Redis from "effect-lock/layers/Redis"
import { createPrivateKey } from "node:crypto"
import { mkdtempSync, rmSync, writeFileSync } from "node:fs"
import * as net from "node:net"
import { tmpdir } from "node:os"
import * as path from "node:path"
import * as tls from "node:tls"
import { certificate, certificateFor } from "../../support/servers/certificate.ts"
import { closedPort } from "../../support/servers/closedPort.ts"
import { isInstalled } from "../../support/servers/ServerProcess.ts"

/** A server that records each client's certificate, and hangs up. */
const recordingServer = (scheme: string, own: { readonly key: Buffer; readonly cert: Buffer }) =>
  Effect.gen(function*() {
    let seen: string | undefined
    const secured = tls.createServer({ ...own, requestCert: true, rejectUnauthorized: false }, (socket) => {
      seen = socket.getPeerX509Certificate()?.toString()
      socket.destroy()
    })
    secured.on("tlsClientError", () => {})
    const server = scheme !== "postgres" && scheme !== "nats+tls" ? secured : net.createServer((socket) => {
      socket.on("error", () => {})
      // Before TLS begins, NATS says that it wants it, and PostgreSQL is asked whether it speaks it.
      if (scheme === "nats+tls") {
        const info = { server_id: "a", version: "2.10.0", proto: 1, max_payload: 1_000_000, tls_required: true }
        return void socket.write(`INFO ${JSON.stringify(info)}\r\n`, () => secured.emit("connection", socket))
      }
      socket.once("data", () => {
        socket.write("S")
        secured.emit("connection", socket)
      })
    })
    const port = yield* Effect.acquireRelease(
      Effect.callback<number>((resume) =>
        void server.listen(0, "127.0.0.1", () => resume(Effect.succeed((server.address() as net.AddressInfo).port)))
      ),
      () => Effect.sync(() => server.close())
    )
    return { port, seen: () => seen, forget: () => void (seen = undefined) }
  })

/** What follows the host in a URL; `$` is the folder of the files. */
const rests: Readonly<Record<string, string>> = {
  postgres: "/d?sslrootcert=$/ca&sslcert=$/cert&sslkey=$/key",
  "nats+tls": "/locks?ca=$/ca&cert=$/cert&key=$/key",
  mongodb: "/d?tls=true&tlsCAFile=$/ca&tlsCertificateKeyFile=$/both&operationTimeout=300ms"
}

describe.skipIf(!isInstalled("openssl"))("a client certificate that is replaced", { concurrent: true }, () => {
  // Older drivers of NATS take an address for "localhost".
  const servers = certificateFor("IP:127.0.0.1,DNS:localhost")
  const certificates = Effect.runSync(Effect.cached(Effect.all([servers, certificate, certificate])))
  for (const scheme of ["rediss", "etcds", "memcacheds", "postgres", "nats+tls", "mongodb"]) {
    it.live(`the next ${scheme}: connection presents the new certificate`, () =>
      Effect.gen(function*() {
        const [own, first, second] = yield* certificates
        const { forget, port, seen } = yield* recordingServer(scheme, own)
        const folder = yield* Effect.acquireRelease(
          Effect.sync(() => mkdtempSync(path.join(tmpdir(), "effect-lock-replaced-"))),
          (folder) => Effect.sync(() => rmSync(folder, { recursive: true, force: true }))
        )
        const texts = new Map<string, Buffer | string>()
        const write = (name: string, text: Buffer | string) => {
          writeFileSync(path.join(folder, name), text)
          texts.set(name, text)
          writeFileSync(path.join(folder, "both"), `${texts.get("cert")}${texts.get("key")}`)
        }
        write("ca", own.cert)
        write("cert", first.cert)
        write("key", first.key)
        const rest = rests[scheme] ?? "?ca=$/ca&cert=$/cert&key=$/key"
        const url = `${scheme}://${scheme === "postgres" ? "u@" : ""}127.0.0.1:${port}${rest.replaceAll("$", folder)}`
        const shown = Effect.suspend(() => {
          forget()
          return Effect.exit(Lock.inspect("k")).pipe(
            Effect.map((exit) => assert.notMatch(String(exit), /MISMATCH/, "a certificate comes with its own key")),
            Effect.repeat({ until: () => seen() !== undefined, schedule: Schedule.spaced("20 millis") }),
            Effect.timeout("2 minutes"),
            Effect.map(() => seen() === first.cert.toString() ? "first" : seen() === second.cert.toString() && "second")
          )
        })
        yield* Effect.gen(function*() {
          assert.strictEqual(yield* shown, "first")
          // Between the two files, and while one is written, the last pair counts.
          write("cert", second.cert)
          assert.strictEqual(yield* shown, "first")
          write("key", "")
          assert.strictEqual(yield* shown, "first")
          write("key", second.key)
          assert.strictEqual(yield* shown, "second")
        }).pipe(Effect.provide(FromUrl.layer(Redacted.make(url))))
      }))
  }
})

it.live.skipIf(!isInstalled("openssl"))(
  "the error names a client certificate or key that can't be used",
  () =>
    Effect.gen(function*() {
      const [{ cert, key }, other] = yield* Effect.all([certificate, certificate])
      const locked = createPrivateKey(key).export({
        type: "pkcs8",
        format: "pem",
        cipher: "aes-128-cbc",
        passphrase: "x"
      })
      const folder = yield* Effect.acquireRelease(
        Effect.sync(() => mkdtempSync(path.join(tmpdir(), "effect-lock-unusable-"))),
        (folder) => Effect.sync(() => rmSync(folder, { recursive: true, force: true }))
      )
      const port = yield* closedPort
      const errorOf = (layer: ReturnType<typeof FromUrl.layer>) =>
        Effect.map(
          Effect.flip(Effect.provide(Lock.inspect("k"), layer)),
          (error) => error._tag === "LockBackendError" ? `${error.reason._tag}: ${error.reason.detail}` : error._tag
        )
      const mistakes = [
        [key, cert, /file in option (ssl)?cert has no usable certificate/],
        [Buffer.from(String(cert), "utf16le"), key, /file in option (ssl)?cert has no usable certificate/],
        [cert, cert, /file in option (ssl)?key has no usable private key/],
        [cert, locked, /key in option (ssl)?key has a passphrase/],
        [cert, other.key, /key in option (ssl)?key does not belong to the certificate in option (ssl)?cert/]
      ] as const
      const urls = [
        ...["rediss", "rediss+cluster", "etcds", "memcacheds"].map((scheme) => `${scheme}://@?cert=$/cert&key=$/key`),
        ...["rediss+sentinel", "mysql", "nats+tls"].map((scheme) => `${scheme}://@/name?cert=$/cert&key=$/key`),
        "postgres://@/name?sslmode=require&sslcert=$/cert&sslkey=$/key"
      ].map((url) => url.replace("@", `127.0.0.1:${port}`).replaceAll("$", folder))
      for (const [cert, key, expected] of mistakes) {
        writeFileSync(path.join(folder, "cert"), cert)
        writeFileSync(path.join(folder, "key"), key)
        for (const url of urls) {
          const words = yield* errorOf(FromUrl.layer(Redacted.make(url)))
          assert.match(words, /^Misconfigured: /, url)
          assert.match(words, expected, url)
        }
        assert.match(
          yield* errorOf(Redis.layer({ options: { host: "127.0.0.1", port, tls: { cert, key } } })),
          /^Misconfigured: .*cert and key must be PEM and belong together/
        )
      }
      writeFileSync(path.join(folder, "both"), `${cert}${locked}`)
      const mongodb =
        `mongodb://127.0.0.1:${port}/d?tls=true&tlsCertificateKeyFile=${folder}/both&operationTimeout=300ms`
      assert.match(yield* errorOf(FromUrl.layer(Redacted.make(mongodb))), /^Misconfigured: .* has a passphrase/)
      const withPassword = Redacted.make(`${mongodb}&tlsCertificateKeyFilePassword=x`)
      assert.match(yield* errorOf(FromUrl.layer(withPassword)), /^(Unreachable|TimedOut): /)
    })
)
