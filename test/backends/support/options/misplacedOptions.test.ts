/** Untyped code passes another value where a layer takes its options. */
import { assert, describe, it } from "@effect/vitest"
import { Config, ConfigProvider, Effect, Layer, Redacted, Result } from "effect"
import { Leader } from "effect-lock"
import * as FromUrl from "effect-lock/fromUrl"
import * as Memcached from "effect-lock/layers/Memcached"
import * as Memory from "effect-lock/layers/Memory"
import { checkNames, refuseNames } from "../../../../src/backends/support/options/layerOptions.ts"
import { logged } from "../../../support/logged.ts"

const url = "memory:?namespace=hunter2"
const configuration = ConfigProvider.layer(ConfigProvider.fromUnknown({ EFFECT_LOCK_URL: "memory:", LOCKS: url }))

type AnyLayer = Layer.Layer<never, unknown>

const built = (layer: AnyLayer) => logged(Effect.provide(Layer.build(layer), configuration))

const assertWarns = (layer: AnyLayer, kind: string) =>
  Effect.map(built(layer), ({ lines, result }) => {
    assert.strictEqual(result._tag, "Success")
    assert.lengthOf(lines, 1, lines.join("\n"))
    assert.match(lines[0]!, new RegExp(`^a ${kind} .*in place of the options`))
    assert.notInclude(lines[0], "hunter2")
  })

const layers: Record<string, (given: never) => AnyLayer> = {
  "FromUrl.layer": (given) => FromUrl.layer("memory:", given),
  "FromUrl.layerConfig": (given) => FromUrl.layerConfig(given),
  "Memory.layer": Memory.layer,
  "Memory.layerConfig": (given) => Memory.layerConfig(given),
  "the check that the other layers share": (given) =>
    Layer.effectDiscard(checkNames("it", given, new Set(["defaults"])))
}
const values = Object.entries({ URL: new URL(url), Redacted: Redacted.make(url), promise: Promise.resolve({}) })

describe.each(values)("a %s", (kind, value) => {
  for (const [name, layerOf] of Object.entries(layers)) {
    it.effect(`as the options or the defaults of ${name} logs a warning`, () =>
      Effect.forEach([value, { defaults: value }], (given) => assertWarns(layerOf(given as never), kind)))
  }

  it.effect("as the options of a leader logs a warning", () => {
    const leader = Layer.effectDiscard(Leader.run("k", () => Effect.void, value as never))
    return Effect.map(
      built(Layer.provide(leader, Memory.layer())),
      ({ lines }) => assert.include(lines[0], "in place of the options of a leader")
    )
  })
})

describe("a value in place of the options", () => {
  it.effect.each([
    { kind: "string", layer: FromUrl.layerConfig("LOCKS" as never) },
    { kind: "string", layer: FromUrl.layerConfig(Config.String("LOCKS") as never) },
    { kind: "Redacted", layer: FromUrl.layerConfig(Config.Redacted("LOCKS") as never) },
    { kind: "URL", layer: Memory.layerConfig(Config.URL("LOCKS") as never) },
    { kind: "string", layer: FromUrl.layer("memory:", url as never) },
    { kind: "Config", layer: FromUrl.layer("memory:", Config.String("LOCKS") as never) },
    { kind: "promise", layer: Layer.effectDiscard(refuseNames(Promise.resolve({}), new Set())) }
  ])("is reported as a $kind (%#)", ({ kind, layer }) => assertWarns(layer, kind))

  it.effect("is not quoted by a layer that refuses it", () =>
    Effect.map(
      built(Memcached.layer(url as never)),
      ({ result }) => assert.match(String(Result.merge(result)), /options is a string; allowed: an object$/)
    ))

  it.effect("is named if it is a Config that a layer refuses", () =>
    Effect.map(
      built(Memcached.layer(Config.String("LOCKS") as never)),
      ({ result }) => assert.include(String(Result.merge(result)), "options is a Config or an Effect; allowed")
    ))

  it.effect("is not confused with a Config of the options or the defaults", () =>
    Effect.gen(function*() {
      for (const given of [Config.succeed({ namespace: "app" }), { defaults: Config.succeed({ ttl: 5000 }) }]) {
        assert.isEmpty((yield* built(FromUrl.layerConfig(given))).lines)
        assert.isEmpty((yield* built(Memory.layerConfig(given))).lines)
      }
    }))
})
