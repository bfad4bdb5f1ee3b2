/** The servers on which the two versions of Effect contend through `fromUrl`. */
import { Effect } from "effect"
import { appendFileSync, chownSync, statSync, writeFileSync } from "node:fs"
import * as path from "node:path"
import { certificate } from "../support/servers/certificate.ts"
import { startKubeApiserver } from "../support/servers/KubeApiserver.ts"
import { kubeconfigFor } from "../support/servers/KubernetesServer.ts"
import { hasPostgres, postgresServer } from "../support/servers/PostgresServer.ts"
import { isInstalled } from "../support/servers/ServerProcess.ts"
import { azurite, dynalite, minio, mongodb, nats } from "../support/servers/stores.ts"
import { type ServerUrl, urls } from "../support/servers/urls.ts"
import { sized } from "../support/size.ts"

const postgresWithTls = Effect.gen(function*() {
  const server = yield* postgresServer()
  const inData = (name: string): string => path.join(server.directory, "data", name)
  const { gid, uid } = statSync(server.directory)
  const { cert, key } = yield* certificate
  for (const [name, content] of Object.entries({ "server.crt": cert, "server.key": key })) {
    writeFileSync(inData(name), content, { mode: 0o600 })
    chownSync(inData(name), uid, gid)
  }
  appendFileSync(inData("postgresql.conf"), "ssl = on\n")
  yield* Effect.andThen(server.stop, server.start)
  const table = "table=locks.effect_lock&migrate=true&createSchema=true"
  const query = `${table}&sslmode=verify-full&sslrootcert=${encodeURIComponent(inData("server.crt"))}`
  return `postgres://postgres@127.0.0.1:${server.port}/postgres?${query}`
})

const realKubernetes = Effect.map(startKubeApiserver, ({ ca, server, token, url }) => {
  const file = path.join(server.directory, "kubeconfig")
  const clusters = [{ name: "c", cluster: { server: url, "certificate-authority-data": btoa(ca) } }]
  const users = [{ name: "u", user: { token } }]
  writeFileSync(file, JSON.stringify({ ...JSON.parse(kubeconfigFor(url)), clusters, users }))
  return `k8s://default?kubeconfig=${encodeURIComponent(file)}`
})

// `test:faults` does not install MinIO, MongoDB and Azurite, so only `test:full` uses them.
const stores = sized({ whole: [dynalite, nats, minio, mongodb, azurite], sample: [dynalite, nats] })

export const servers: ReadonlyArray<Omit<ServerUrl, "backend">> = [
  ...urls.filter(({ scheme }) => scheme !== "k8s"),
  { scheme: "k8s", isInstalled: isInstalled("kube-apiserver") && isInstalled("etcd"), url: realKubernetes },
  { scheme: "postgres with TLS", isInstalled: hasPostgres && isInstalled("openssl"), url: postgresWithTls },
  ...stores.map(({ backend, program, start, url }) => ({
    scheme: backend,
    isInstalled: isInstalled(program),
    url: Effect.map(start, ({ port }) => url(port))
  }))
]
