import { assert, describe, it } from "@effect/vitest"
import { Effect, Exit, Schema } from "effect"
import { accountOf, fromContent, merge } from "../../../src/backends/kubernetes/kubeconfig.ts"

const seeded = { arbitrary: { runs: 200, seed: 1 } }

const canary = "canary"

/** Values of the wrong kind that tools and people leave in a file. */
const oddities = [undefined, null, 5, "", canary, [], {}, [null, canary], { name: "c" }, [{ name: "c" }], [{ name: 5 }]]
const odd = Schema.Literals([...oddities.keys()])
const text = Schema.NonEmptyString

const read = (...files: ReadonlyArray<object>) => merge(files.map((file) => fromContent(file, (path) => `/at/${path}`)))

describe("a kubeconfig", () => {
  it.effect.prop("the context selects the cluster and user, whatever other entries there are and in whichever file", {
    name: text,
    user: text,
    namespace: text,
    token: text,
    before: odd,
    after: odd,
    split: Schema.Boolean
  }, ({ after, before, name, namespace, split, token, user }) =>
    Effect.gen(function*() {
      const around = (entry: object) => [oddities[before], entry, oddities[after], { ...entry, cluster: {}, user: {} }]
      const clusters = around({ name, cluster: { server: "https://c/", "certificate-authority": "ca" } })
      const users = around({ name: user, user: { token } })
      const contexts = [{ name, context: { cluster: name, user, namespace } }]
      const rest = { contexts, "current-context": name }
      const config = split ? read({ clusters, users }, rest) : read({ clusters, users, ...rest })
      const account = yield* accountOf(config, undefined, "it")
      assert.deepInclude(account, { server: "https://c", kubernetesNamespace: namespace })
      assert.strictEqual(account.cluster.caFile, "/at/ca")
      assert.strictEqual(account.user.token, token)
    }), seeded)

  it.effect.prop("any content is either read or refused with Misconfigured, and credentials are not shown", {
    clusters: odd,
    users: odd,
    contexts: odd,
    cluster: odd,
    user: odd,
    key: odd,
    exec: odd
  }, (drawn) =>
    Effect.gen(function*() {
      const { cluster, clusters, contexts, exec, key, user, users } = drawn
      const parts = { token: canary, exec: oddities[exec], "client-key": oddities[key], ...Object(oddities[user]) }
      const content = {
        clusters: [oddities[clusters], { name: "c", cluster: { server: "https://c", ...Object(oddities[cluster]) } }],
        users: [oddities[users], { name: "c", user: parts }],
        contexts: [oddities[contexts], { name: "c", context: { cluster: "c", user: "c" } }]
      }
      for (const file of [content, { ...content, users: oddities[users] }, { clusters: oddities[clusters] }]) {
        const exit = yield* Effect.exit(accountOf(read(file), "c", "it"))
        if (Exit.isSuccess(exit)) continue
        const error = yield* Effect.flip(exit)
        assert.strictEqual(error._tag, "Misconfigured")
        assert.notInclude(error.detail, canary)
      }
    }), seeded)
})
