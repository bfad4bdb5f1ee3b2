/** A getter that throws while a layer is built gives a typed error, which names the option and quotes the exception. */
import { assert, it } from "@effect/vitest"
import { Effect, Layer } from "effect"
import * as Etcd from "effect-lock/layers/Etcd"
import * as Memcached from "effect-lock/layers/Memcached"

const fail = (): never => {
  throw new Error("the vault is sealed")
}

const layers = {
  auth: Etcd.layerNode({
    endpoints: ["http://etcd"],
    auth: {
      user: "billing",
      get password() {
        return fail()
      }
    }
  }),
  tls: Memcached.layer({
    host: "memcached",
    tls: {
      get ca() {
        return fail()
      }
    }
  })
}

for (const [option, layer] of Object.entries(layers)) {
  it.effect(`a getter in ${option} that throws at the start is a misconfiguration`, () =>
    Effect.gen(function*() {
      const { reason } = yield* Effect.flip(Layer.build(layer))
      assert.strictEqual(reason._tag, "Misconfigured")
      assert.strictEqual(reason.detail, `the option ${option} could not be read: "Error: the vault is sealed"`)
    }))
}
