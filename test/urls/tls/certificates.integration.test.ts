/** Certificates in files that a URL names, which something replaces while the program runs. */
import { assert, describe, it } from "@effect/vitest"
import { Deferred, Effect, type Layer, Redacted } from "effect"
import { Lock, type LockBackend, type LockBackendError, LockDefaults } from "effect-lock"
import * as FromUrl from "effect-lock/fromUrl"
import * as Etcd from "effect-lock/layers/Etcd"
import * as Kubernetes from "effect-lock/layers/Kubernetes"
import * as Memcached from "effect-lock/layers/Memcached"
import * as Redis from "effect-lock/layers/Redis"
import { createPrivateKey, X509Certificate } from "node:crypto"
import { mkdtempSync, readFileSync, rmSync, writeFileSync } from "node:fs"
import * as net from "node:net"
import { tmpdir } from "node:os"
import * as path from "node:path"
import * as tls from "node:tls"
import { certificate, certificateFor } from "../../support/servers/certificate.ts"
import { closedPort } from "../../support/servers/closedPort.ts"
import { isInstalled } from "../../support/servers/ServerProcess.ts"
import { until } from "../../support/until.ts"

/** A server that records each client's certificate, and hangs up. With `onData` it waits for a request instead. */
const recordingServer = (scheme: string, own: { readonly key: Buffer; readonly cert: Buffer }, onData?: () => void) =>
  Effect.gen(function*() {
    let presented: string | undefined
    const secured = tls.createServer({ ...own, requestCert: true, rejectUnauthorized: false }, (socket) => {
      presented = socket.getPeerX509Certificate()?.toString()
      if (onData === undefined) socket.destroy()
      else socket.on("error", () => {}).once("data", onData).once("data", () => socket.destroy())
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
    return { port, presented: () => presented, forget: () => void (presented = undefined) }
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
        const { forget, port, presented } = yield* recordingServer(scheme, own)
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
          const connect = Effect.map(
            Effect.exit(Lock.inspect("k")),
            (exit) => assert.notMatch(String(exit), /MISMATCH/, "a certificate comes with its own key")
          )
          return until("a certificate is presented", connect, () => presented() !== undefined, { pause: "20 millis" })
            .pipe(
              Effect.map(() =>
                presented() === first.cert.toString() ? "first" : presented() === second.cert.toString() && "second"
              )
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

describe.skipIf(!isInstalled("openssl"))("the certificate of a CA", { concurrent: true }, () => {
  type Locks = Layer.Layer<LockBackend, LockBackendError>
  type Open = (port: number, file: string) => Locks

  const byUrl = (url: string): Open => (port, file) =>
    FromUrl.layer(Redacted.make(url.replace("HOST", `127.0.0.1:${port}`).replace("FILE", file)))
  const byKubeconfig = (cluster: (file: string) => object): Open => (port, file) => {
    const config = {
      apiVersion: "v1",
      kind: "Config",
      "current-context": "c",
      clusters: [{ name: "c", cluster: { server: `https://127.0.0.1:${port}`, ...cluster(file) } }],
      users: [{ name: "u", user: { token: "t" } }],
      contexts: [{ name: "c", context: { cluster: "c", user: "u" } }]
    }
    writeFileSync(`${file}.config`, JSON.stringify(config))
    return Kubernetes.layerKubeconfig({ path: `${file}.config` })
  }
  const etcdAt = (scheme: string): Open => (port, file) =>
    Etcd.layerNode({ endpoints: [`${scheme}://127.0.0.1:${port}`], tls: { ca: readFileSync(file, "utf8") } })

  const users: Readonly<Record<string, Open>> = {
    rediss: byUrl("rediss://HOST?ca=FILE"),
    etcds: byUrl("etcds://HOST?ca=FILE"),
    memcacheds: byUrl("memcacheds://HOST?ca=FILE"),
    postgres: byUrl("postgres://u@HOST/d?sslrootcert=FILE"),
    "nats+tls": byUrl("nats+tls://HOST/locks?ca=FILE"),
    mongodb: byUrl("mongodb://HOST/d?tls=true&tlsCAFile=FILE"),
    "a kubeconfig's file": byKubeconfig((file) => ({ "certificate-authority": file })),
    "a kubeconfig's data": byKubeconfig((file) => ({ "certificate-authority-data": readFileSync(file, "base64") })),
    "a pod": (port, file) => {
      writeFileSync(path.join(file, "../token"), "t")
      const directory = path.dirname(file)
      return Kubernetes.layerInCluster({ endpoint: `https://127.0.0.1:${port}`, kubernetesNamespace: "n", directory })
    }
  }
  const ofTexts: Readonly<Record<string, Open>> = {
    "Etcd.layerNode": etcdAt("https"),
    "Memcached.layer": (port, file) =>
      Memcached.layer({ host: "127.0.0.1", port, tls: { ca: readFileSync(file, "utf8") } })
  }
  const fileWith = (content: string | Uint8Array) =>
    Effect.acquireRelease(
      Effect.sync(() => path.join(mkdtempSync(path.join(tmpdir(), "effect-lock-authority-")), "ca.crt")),
      (file) => Effect.sync(() => rmSync(path.dirname(file), { recursive: true, force: true }))
    ).pipe(Effect.tap((file) => Effect.sync(() => writeFileSync(file, content))))
  const own = Effect.runSync(Effect.cached(certificateFor("IP:127.0.0.1,DNS:localhost")))

  for (const [name, open] of Object.entries({ ...users, ...ofTexts })) {
    it.live(`${name} trusts one that is not PEM`, () =>
      Effect.gen(function*() {
        const server = yield* own
        const requested = yield* Deferred.make<void>()
        const { port } = yield* recordingServer(name, server, () => Deferred.doneUnsafe(requested, Effect.void))
        const file = yield* fileWith(
          name in users ? new X509Certificate(server.cert).raw : server.cert.toString("base64")
        )
        // The server hangs up after a request, which only a client that trusts it sends.
        const inspect = Effect.provideService(Lock.inspect("k"), LockDefaults, {
          ttl: "1 hour",
          operationTimeout: "1 minute"
        })
        const error = yield* Effect.raceFirst(
          Deferred.await(requested),
          Effect.flip(Effect.provide(inspect, open(port, file)))
        )
        assert.isTrue(yield* Deferred.isDone(requested), String(error))
      }))
  }

  const errorOf = (open: Open) =>
    Effect.gen(function*() {
      const locks = open(yield* closedPort, yield* fileWith("<html>Not Found</html>"))
      const inspect = Effect.provideService(Lock.inspect("k"), LockDefaults, { operationTimeout: "300 millis" })
      return (yield* Effect.flip(Effect.provide(inspect, locks))).message
    })

  for (const [name, open] of Object.entries({ ...users, ...ofTexts, mysql: byUrl("mysql://HOST/d?ca=FILE") })) {
    it.live(`${name} names a file that has none`, () =>
      Effect.map(
        errorOf(open),
        (message) =>
          assert.match(
            message,
            /Misconfigured: .*(ca|sslrootcert|tlsCAFile|certificate-authority).* has no usable certificate/
          )
      ))
  }

  const unused: Readonly<Record<string, Open>> = {
    ...Object.fromEntries([
      "rediss://HOST?ca=FILE&ssl_cert_reqs=CERT_NONE",
      ...["disable", "allow", "prefer", "no-verify"].map((mode) =>
        `postgres://u@HOST/d?sslrootcert=FILE&sslmode=${mode}`
      ),
      ...["DISABLED", "PREFERRED"].map((mode) => `mysql://HOST/d?ca=FILE&ssl-mode=${mode}`),
      ...["tls=false", "tls=true&tlsInsecure=true", "tls=true&tlsAllowInvalidCertificates=true"].map((options) =>
        `mongodb://HOST/d?tlsCAFile=FILE&${options}`
      )
    ].map((url) => [url, byUrl(url)])),
    "etcd without TLS": etcdAt("http"),
    "a kubeconfig that skips the check": byKubeconfig((file) => ({
      "certificate-authority": file,
      "insecure-skip-tls-verify": true
    }))
  }
  for (const [name, open] of Object.entries(unused)) {
    it.live(`${name} does not refuse a file that it may not need`, () =>
      Effect.map(errorOf(open), (message) => assert.match(message, /Unreachable|TimedOut/)))
  }
})
