/** Untyped code passes another value where a layer or a lock takes its options, or an unknown option. */
import { assert, describe, it } from "@effect/vitest"
import { Config, ConfigProvider, Effect, Layer, Redacted, Result, type Scope, Stream } from "effect"
import { Job, Leader, Lock, type LockBackend, LockDefaults, Permits, PersistentLock } from "effect-lock"
import * as FromUrl from "effect-lock/fromUrl"
import * as Memcached from "effect-lock/layers/Memcached"
import * as Memory from "effect-lock/layers/Memory"

const url = "memory:?namespace=hunter2"
const configuration = ConfigProvider.layer(ConfigProvider.fromUnknown({ EFFECT_LOCK_URL: "memory:", LOCKS: url }))

type AnyLayer = Layer.Layer<LockBackend, unknown>

// The memory layer refuses its options only when it is used.
const used = (layer: AnyLayer) => Effect.result(Effect.provide(Lock.inspect("k"), Layer.provide(layer, configuration)))

const assertRefused = (layer: AnyLayer, kind: string) =>
  Effect.map(used(layer), (result) => {
    const error = String(Result.merge(result))
    assert.match(error, new RegExp(`Misconfigured: (the defaults: )?options is ${kind}.*; allowed: an object`))
    assert.notInclude(error, "hunter2")
  })

const layers: Record<string, (given: never) => AnyLayer> = {
  "FromUrl.layer": (given) => FromUrl.layer("memory:", given),
  "FromUrl.layerConfig": (given) => FromUrl.layerConfig(given),
  "Memory.layer": Memory.layer,
  "Memory.layerConfig": (given) => Memory.layerConfig(given),
  "Memcached.layer": Memcached.layer,
  "Memcached.layerConfig": (given) => Memcached.layerConfig(given)
}

const calls: Record<string, (given: never) => Effect.Effect<unknown, unknown, LockBackend | Scope.Scope>> = {
  withLock: (given) => Lock.withLock("k", given),
  withLocks: (given) => Lock.withLocks(["a", "b"], given),
  withLockOfAny: (given) => Lock.withLockOfAny(["a", "b"], given),
  LockDefaults: (given) => Effect.provideService(Lock.withLock("k"), LockDefaults, given),
  Permits: (given) => Permits.make("k", 2, given).takeScoped(1),
  "Lock.break": (given) => Lock.break("k", "owner", given),
  "Leader.run": (given) => Leader.run("k", () => Effect.void, given),
  "Leader.watch": (given) => Stream.runHead(Leader.watch("k", given)),
  "Job.list": (given) => Job.list(given),
  "PersistentLock.acquire": (given) => PersistentLock.acquire("k", given)
}

const values = Object.entries({ URL: new URL(url), Redacted: Redacted.make(url), promise: Promise.resolve({}) })

describe.each(values)("a %s", (kind, value) => {
  for (const [name, layerOf] of Object.entries(layers)) {
    it.effect(`is refused as the options or the defaults of ${name}`, () =>
      Effect.forEach([value, { defaults: value }], (given) => assertRefused(layerOf(given as never), `a ${kind}`)))
  }

  it.effect.each(Object.entries(calls))("is refused as the options of %s", ([, call]) =>
    Effect.gen(function*() {
      const error = String(yield* Effect.flip(call(value as never)))
      assert.include(error, `InvalidLockRequest: options is a ${kind}`)
      assert.notInclude(error, "hunter2")
    }).pipe(Effect.provide(Memory.layer())))
})

describe("an unknown option", () => {
  it.effect.each(Object.entries(calls))("is refused by %s", ([, call]) =>
    Effect.gen(function*() {
      const error = String(yield* Effect.flip(call({ namespace: "app" } as never)))
      assert.include(error, `InvalidLockRequest: "namespace" is an unknown option`)
    }).pipe(Effect.provide(Memory.layer())))

  it.effect("of a job or a leader is compared with their own names too", () =>
    Effect.gen(function*() {
      const job = Job.guard(Effect.void, "k", { atMostFor: "1 hour", atleastFor: 5 } as never)
      assert.include((yield* Effect.flip(job)).message, `(did you mean "atLeastFor"?)`)
      const leader = Leader.run("k", () => Effect.void, { stopwithin: 5 } as never)
      assert.include((yield* Effect.flip(leader)).message, `(did you mean "stopWithin"?)`)
    }).pipe(Effect.provide(Memory.layer())))
})

describe("a value in place of the options", () => {
  it.effect.each([
    { kind: "\"LOCKS\"", layer: FromUrl.layerConfig("LOCKS" as never) },
    { kind: "a string", layer: FromUrl.layerConfig(Config.String("LOCKS") as never) },
    { kind: "a Redacted", layer: FromUrl.layerConfig(Config.Redacted("LOCKS") as never) },
    { kind: "a URL", layer: Memory.layerConfig(Config.URL("LOCKS") as never) },
    { kind: "a string", layer: FromUrl.layer("memory:", url as never) },
    { kind: "a Config", layer: FromUrl.layer("memory:", Config.String("LOCKS") as never) },
    { kind: "a string", layer: Memcached.layer(url as never) },
    { kind: "a Config", layer: Memcached.layer(Config.String("LOCKS") as never) }
  ])("is refused as $kind (%#)", ({ kind, layer }) => assertRefused(layer, kind))

  it.effect("is not confused with a Config of the options or the defaults", () =>
    Effect.gen(function*() {
      for (const given of [Config.succeed({ namespace: "app" }), { defaults: Config.succeed({ ttl: 5000 }) }]) {
        assert.isTrue(Result.isSuccess(yield* used(FromUrl.layerConfig(given))))
        assert.isTrue(Result.isSuccess(yield* used(Memory.layerConfig(given))))
      }
    }))
})
