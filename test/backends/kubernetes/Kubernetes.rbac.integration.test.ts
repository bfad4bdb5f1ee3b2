/** The Role of the documentation, and what else decides who may lock where, on a real API server. */
import { assert, describe, it } from "@effect/vitest"
import { Effect, Fiber, Stream } from "effect"
import { TestClock } from "effect/testing"
import { mkdtempSync, readFileSync, rmSync, writeFileSync } from "node:fs"
import * as https from "node:https"
import { tmpdir } from "node:os"
import * as path from "node:path"
import { locationOf } from "../../../src/backends/kubernetes/leaseNames.ts"
import * as Kubernetes from "../../../src/layers/Kubernetes.ts"
import { patiently } from "../../support/backends/kubernetesLocks.ts"
import { type Operations } from "../../support/backends/operations.ts"
import { startKubeApiserver } from "../../support/servers/KubeApiserver.ts"
import { oncePerFile } from "../../support/servers/oncePerFile.ts"
import { isInstalled } from "../../support/servers/ServerProcess.ts"
import { until } from "../../support/until.ts"

const page = readFileSync(path.join(import.meta.dirname, "../../../docs/backends/kubernetes.md"), "utf8")
// The objects as they stand in the documentation.
const [, role = "", binding = ""] = /^```yaml\n(.*?kind: Role\n.*?)---\n(.*?)^```$/ms.exec(page) ?? []

const server = oncePerFile(startKubeApiserver)

/** As an administrator. */
const send = (method: string, apiPath: string, body = "") =>
  Effect.flatMap(server, ({ ca, token, url }) =>
    Effect.callback<string>((resume) => {
      const headers = { authorization: `Bearer ${token}`, "content-type": "application/yaml" }
      const request = https.request(`${url}${apiPath}`, { method, ca, headers }, (response) => {
        let responseText = ""
        response.on("data", (chunk) => responseText += String(chunk))
        response.on(
          "end",
          () => resume(response.statusCode! < 300 ? Effect.succeed(responseText) : Effect.die(responseText))
        )
      })
      request.end(body)
    }))

/** A process in a pod of that namespace, whose service account has such a Role. */
const pod = (namespace: string, role: string) =>
  Effect.gen(function*() {
    const { ca, url } = yield* server
    const own = (text: string) => text.replaceAll("production", namespace)
    yield* send("POST", "/api/v1/namespaces", `{metadata: {name: ${namespace}}}`)
    const accounts = `/api/v1/namespaces/${namespace}/serviceaccounts`
    yield* send("POST", accounts, "{metadata: {name: billing}}")
    const rbac = `/apis/rbac.authorization.k8s.io/v1/namespaces/${namespace}`
    yield* send("POST", `${rbac}/roles`, own(role))
    yield* send("POST", `${rbac}/rolebindings`, own(binding))
    const { status } = JSON.parse(yield* send("POST", `${accounts}/billing/token`, "{spec: {}}"))
    const directory = yield* Effect.acquireRelease(
      Effect.sync(() => mkdtempSync(path.join(tmpdir(), "effect-lock-pod-"))),
      (directory) => Effect.sync(() => rmSync(directory, { recursive: true, force: true }))
    )
    for (const [name, text] of Object.entries({ "ca.crt": ca, token: status.token, namespace })) {
      writeFileSync(path.join(directory, name), text)
    }
    return Effect.map(Kubernetes.makeInCluster({ directory, endpoint: url }), patiently)
  })

/** Every operation but `list`, which can't be limited to names either. */
const everything = ([one, two]: readonly [Operations, Operations]) =>
  Effect.gen(function*() {
    const { handle } = yield* one.acquire("a")
    assert.strictEqual(yield* one.renewalOutcome("a", handle), "Renewed")
    yield* two.expectRefusal("b")
    assert.deepStrictEqual((yield* two.inspect()).map(({ ownerId }) => ownerId), ["a"])
    const wakeUp = two.backend.awaitTurn!({ key: "k", ownerId: "b" })
    yield* Effect.all([wakeUp, one.release("a", handle)], { concurrency: "unbounded" })
    yield* two.acquire("b")
    assert.strictEqual(yield* one.breakLock("b", true), "Broken")
  })

describe.skipIf(!isInstalled("kube-apiserver") || !isInstalled("etcd"))("the documented Role", () => {
  it.live("the documented Role allows every operation", () =>
    Effect.gen(function*() {
      const make = yield* pod("production", role)
      const [one, two] = [yield* make, yield* make] as const
      yield* everything([one, two])
      yield* one.acquire("c")
      assert.lengthOf(yield* Stream.runCollect(two.backend.list!("")), 1)
    }))

  it.live("a Role may be limited to named locks, except for create", () =>
    Effect.gen(function*() {
      assert.match(
        page,
        /`resourceNames`.*`NAME`, and `NAME\.seen`.*Allow `create` in a separate rule that has no resource names/
      )
      const { name } = yield* locationOf("", "k")
      const named = role.replace(/^ +verbs:/m, `    resourceNames: [${name}, ${name}.seen]\n$&`)
      const { reason } = yield* Effect.flip((yield* yield* pod("named", named)).acquire("a"))
      assert.strictEqual(reason._tag, "Unauthorized")
      assert.match(reason.detail, /not allowed to create/)
      const rule = role.slice(role.indexOf("  - apiGroups")).replace(/verbs: .*/, "verbs: [create]")
      const make = yield* pod("created", `${named}${rule}`)
      yield* everything([yield* make, yield* make])
    }))

  it.effect("a woken waiter does not replace a holder that came after the release", () =>
    Effect.gen(function*() {
      const make = yield* pod("woken", role)
      const [one, two] = [yield* make, yield* make] as const
      const { handle } = yield* one.acquire("a")
      yield* two.queue("b", { takesTurns: true })
      yield* one.release("a", handle)
      yield* two.awaitTurn("b")
      yield* one.acquire("c")
      yield* two.queue("b", { takesTurns: true })
      assert.strictEqual(yield* one.holder, "c")
    }))

  it.effect("every error during a restart is retryable, and a revoked Role is not after 15 seconds", () =>
    Effect.gen(function*() {
      const one = yield* yield* pod("restarting", role)
      const { handle } = yield* one.acquire("a")
      const { server: process } = yield* server
      const read = Effect.match(one.inspect(), { onFailure: ({ reason }) => reason, onSuccess: () => undefined })
      yield* process.kill
      // The clock advances only while the layer evicts its dead connections, so a slow start does no harm.
      const failed = yield* Effect.forkChild(Effect.replicateEffect(read, 3))
      yield* until("failed reads", Effect.map(TestClock.adjust(100), () => failed.pollUnsafe() !== undefined))
      const started = yield* Effect.forkChild(process.start)
      const last = yield* until("the restart", read, (reason) => reason?.isRetryable !== true)
      yield* Fiber.join(started)
      assert.isUndefined(last)
      assert.strictEqual(yield* one.renewalOutcome("a", handle), "Renewed")

      yield* send("DELETE", "/apis/rbac.authorization.k8s.io/v1/namespaces/restarting/rolebindings/effect-lock")
      assert.isTrue((yield* until("a denial", read, (reason) => reason?._tag === "Unauthorized"))?.isRetryable)
      yield* TestClock.adjust("15 seconds")
      assert.isFalse((yield* read)?.isRetryable)
    }))

  it.live("the error names a namespace that is being deleted, and does not blame the Role", () =>
    Effect.gen(function*() {
      const one = yield* yield* pod("leaving", role)
      yield* send("DELETE", "/api/v1/namespaces/leaving")
      const { reason } = yield* Effect.flip(one.acquire("a"))
      assert.strictEqual(reason._tag, "Misconfigured")
      assert.match(reason.detail, /"leaving" is being deleted/)
    }))
})
