/** The pages' Role and their commands for kubectl, on a real API server. */
import { assert, it } from "@effect/vitest"
import { Effect, Schedule } from "effect"
import { writeFileSync } from "node:fs"
import * as path from "node:path"
import { startKubeApiserver } from "../../../support/servers/KubeApiserver.ts"
import { canLock, connect, leaveStuck, ownerId } from "./locks.ts"
import { encodedLock } from "./storedNames.ts"
import { blockWith, inlineCode, lacksAny, quoted, shellWith, temporaryFolder } from "./terminal.ts"
import { verifyBriefly } from "./verifyAndDrill.ts"

const page = "docs/backends/kubernetes.md"

it.live.skipIf(lacksAny("kube-apiserver", "etcd", "kubectl"))(
  "kubectl applies the Role, removes only the Leases of verify, shows a holder and frees its lock",
  () =>
    Effect.gen(function*() {
      const server = yield* startKubeApiserver
      const folder = yield* temporaryFolder
      const writeKubeconfig = (user: string, token: string): string => {
        const file = path.join(folder, user)
        const config = {
          apiVersion: "v1",
          kind: "Config",
          "current-context": "test",
          clusters: [{ name: "test", cluster: { server: server.url, "certificate-authority-data": btoa(server.ca) } }],
          users: [{ name: user, user: { token } }],
          contexts: [{ name: "test", context: { cluster: "test", user, namespace: "production" } }]
        }
        writeFileSync(file, JSON.stringify(config))
        return file
      }
      const paste = shellWith(
        "kubectl",
        `--kubeconfig=${writeKubeconfig("admin", server.token)}`,
        `--cache-dir=${folder}`
      )
      yield* paste("kubectl create namespace production; kubectl create serviceaccount billing")
      yield* paste(`kubectl apply -f - <<< ${quoted(blockWith(page, "kind: Role"))}`)
      const token = (yield* paste("kubectl create token billing")).trim()
      const url = `k8s://production?kubeconfig=${encodeURIComponent(writeKubeconfig("billing", token))}`
      const backend = yield* connect(url)
      // The server's authorizer learns of a new Role after a delay.
      yield* Effect.retry(leaveStuck(backend), { schedule: Schedule.spaced("200 millis"), times: 300 })

      const [cleanUp] = /kubectl delete .*/.exec(yield* verifyBriefly(url)) ?? assert.fail("no command")
      assert.include(yield* paste(cleanUp), "deleted")
      assert.match(yield* paste("kubectl get leases --selector effect-lock/namespace -o name"), /^\S+invoices\S+\n$/)

      assert.include(yield* paste(inlineCode(page, "kubectl get")), ownerId)
      const [show = "", free = ""] = blockWith("src/layers/Kubernetes.ts", "kubectl get").split("\n")
      const row = (yield* paste(show)).split("\n").find((line) => line.includes(ownerId)) ?? assert.fail("no holder")
      assert.match(row, /^\S*invoices/)
      assert.isFalse(yield* canLock(backend))
      yield* paste(free.replace("NAME", row.split(" ")[0]!))
      assert.isTrue(yield* canLock(backend))

      const other = yield* connect(url, encodedLock.namespace)
      yield* leaveStuck(other, encodedLock.key)
      const [name] = /^order-42\S*/m.exec(yield* paste(show)) ?? assert.fail("no Lease")
      assert.isFalse(yield* canLock(other, encodedLock.key))
      yield* paste(free.replace("NAME", name))
      assert.isTrue(yield* canLock(other, encodedLock.key))
    })
)
