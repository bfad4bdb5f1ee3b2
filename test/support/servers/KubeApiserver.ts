/**
 * A real Kubernetes API server, with RBAC, TLS and a separate etcd. It has no nodes, because Leases need none.
 *
 * To use an existing server, set KUBE_TEST_URL, KUBE_TEST_TOKEN (all rights on Leases in `default`),
 * KUBE_TEST_WEAK_TOKEN (no rights; optional), and NODE_EXTRA_CA_CERTS (the file of its CA).
 */
import { Effect, type Scope } from "effect"
import { randomBytes } from "node:crypto"
import { readFileSync, writeFileSync } from "node:fs"
import * as https from "node:https"
import * as path from "node:path"
import { getCACertificates, setDefaultCACertificates } from "node:tls"
import { certificate } from "./certificate.ts"
import { etcdServer } from "./EtcdServer.ts"
import { isInstalled, serverProcess } from "./ServerProcess.ts"

export interface KubeApiserver {
  readonly url: string
  /** Its CA, in PEM. */
  readonly ca: string
  readonly token: string
  readonly weakToken: string | undefined
}

const { KUBE_TEST_TOKEN, KUBE_TEST_URL, KUBE_TEST_WEAK_TOKEN, NODE_EXTRA_CA_CERTS } = process.env

const named: KubeApiserver | undefined =
  KUBE_TEST_URL === undefined || KUBE_TEST_TOKEN === undefined || NODE_EXTRA_CA_CERTS === undefined
    ? undefined
    : {
      url: KUBE_TEST_URL,
      ca: readFileSync(NODE_EXTRA_CA_CERTS, "utf8"),
      token: KUBE_TEST_TOKEN,
      weakToken: KUBE_TEST_WEAK_TOKEN
    }

export const hasKubeApiserver = named !== undefined || (isInstalled("kube-apiserver") && isInstalled("etcd"))

/** Starts a server that the test can kill and stop. */
export const startKubeApiserver = Effect.gen(function*() {
  const etcd = yield* etcdServer()
  const { cert, key } = yield* certificate
  const ca = String(cert)
  const [token, weakToken] = [randomBytes(16).toString("hex"), randomBytes(16).toString("hex")]
  const server = yield* serverProcess({
    name: "kube-apiserver",
    command: ({ directory, port }) => {
      const file = (name: string, content: string | Buffer) => {
        const filePath = path.join(directory, name)
        writeFileSync(filePath, content)
        return filePath
      }
      const [keyFile, certFile] = [file("key.pem", key), file("cert.pem", cert)]
      const users = file("tokens.csv", `${token},strong,1,system:masters\n${weakToken},weak,2\n`)
      return [
        "kube-apiserver",
        `--etcd-servers=${etcd.url}`,
        `--secure-port=${port}`,
        "--bind-address=127.0.0.1",
        `--tls-cert-file=${certFile}`,
        `--tls-private-key-file=${keyFile}`,
        `--cert-dir=${directory}`,
        `--token-auth-file=${users}`,
        "--authorization-mode=RBAC",
        "--service-cluster-ip-range=10.0.0.0/24",
        // There are no pods, so no service accounts, but the server still requires their keys.
        "--disable-admission-plugins=ServiceAccount",
        "--service-account-issuer=https://127.0.0.1",
        `--service-account-key-file=${certFile}`,
        `--service-account-signing-key-file=${keyFile}`
      ]
    },
    answers: (port) => hasNamespace(port, ca, token)
  })
  // The server caches the history since its start. After a restart that history is incomplete, as in production.
  yield* server.stop
  yield* server.start
  return { server, etcd, url: `https://127.0.0.1:${server.port}`, ca, token, weakToken }
})

/** A server whose certificate this process trusts. */
export const kubeApiserver: Effect.Effect<KubeApiserver, never, Scope.Scope> = named !== undefined
  ? Effect.succeed(named)
  : Effect.tap(startKubeApiserver, ({ ca }) => trusting(ca))

/** Whether the namespace `default` exists. The server creates it some time after its start. */
const hasNamespace = (port: number, ca: string, token: string): Effect.Effect<boolean> =>
  Effect.promise((signal) =>
    new Promise((resolve) => {
      const get = https.get({
        host: "127.0.0.1",
        port,
        path: "/api/v1/namespaces/default",
        signal,
        timeout: 2000,
        ca,
        headers: { authorization: `Bearer ${token}` }
      })
      get.on("response", (response) => response.resume().on("end", () => resolve(response.statusCode === 200)))
      get.on("timeout", () => get.destroy())
      get.on("error", () => resolve(false))
    })
  )

/** Makes this process trust `ca` until the scope closes. */
export const trusting = (ca: string): Effect.Effect<unknown, never, Scope.Scope> =>
  Effect.acquireRelease(
    Effect.sync(() => {
      const before = getCACertificates("default")
      setDefaultCACertificates([...before, ca])
      return before
    }),
    (before) => Effect.sync(() => setDefaultCACertificates(before))
  )
