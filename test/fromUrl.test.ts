/** Locks by URL, as far as they need no server. */
import { assert, describe, it } from "@effect/vitest"
import { Config, ConfigProvider, Duration, Effect, type Layer, Option, Redacted } from "effect"
import { Lock, type LockBackend, withLock } from "effect-lock"
import * as FromUrl from "effect-lock/fromUrl"
import { logged } from "./support/logged.ts"

const variables = ConfigProvider.fromUnknown({ NAME: "LOCKS", LOCKS: "memory:?ttl=5m", TTL: "20 seconds" })

const ttlInSeconds = <E>(layer: Layer.Layer<LockBackend, E>) =>
  Lock.guard(Lock.inspect("k"), "k").pipe(
    Effect.map(([holder]) => Duration.toSeconds(Option.getOrThrow(holder!.remaining))),
    Effect.provide(layer),
    Effect.provideService(ConfigProvider.ConfigProvider, variables)
  )

describe("FromUrl", () => {
  it.effect("a memory: URL gives a working backend", () =>
    Effect.provide(Effect.scoped(withLock("k")), FromUrl.layer("memory:")))

  it.effect("an invalid URL fails with Misconfigured, without its password", () =>
    Effect.gen(function*() {
      const layer = FromUrl.layer(Redacted.make("redis://:s3cr3t@a:1,b:2"))
      const error = yield* Effect.flip(Effect.provide(Effect.scoped(withLock("k")), layer))
      assert.include(String(error), "url: the backend could not be built: Misconfigured: redis: takes one host")
      assert.notInclude(`${error} ${JSON.stringify(error)}`, "s3cr3t")
    }))

  it.effect("layerConfig reads the URL from EFFECT_LOCK_URL, or from the given variable", () =>
    Effect.gen(function*() {
      const configured = (values: Readonly<Record<string, string>>, layer: ReturnType<typeof FromUrl.layerConfig>) =>
        Effect.provide(Effect.scoped(withLock("k")), layer).pipe(
          Effect.provideService(ConfigProvider.ConfigProvider, ConfigProvider.fromUnknown(values))
        )
      yield* configured({ EFFECT_LOCK_URL: "memory:" }, FromUrl.layerConfig())
      yield* configured({ LOCKS: "memory:" }, FromUrl.layerConfig({ variable: "LOCKS" }))
      assert.include(String(yield* Effect.flip(configured({}, FromUrl.layerConfig()))), "EFFECT_LOCK_URL")
    }))

  it.effect("an undefined default keeps the URL's value", () =>
    Effect.gen(function*() {
      assert.strictEqual(yield* ttlInSeconds(FromUrl.layer("memory:?ttl=5m", { defaults: { ttl: undefined } })), 300)
    }))

  it.effect("a default may be the getter of a class", () =>
    Effect.gen(function*() {
      const defaults = new class {
        get ttl() {
          return 120_000
        }
      }()
      assert.strictEqual(yield* ttlInSeconds(FromUrl.layer("memory:", { defaults })), 120)
      assert.strictEqual(yield* ttlInSeconds(FromUrl.layerConfig({ variable: Config.String("NAME"), defaults })), 120)
    }))

  it.effect("an unknown option logs one warning, and has no effect", () =>
    Effect.gen(function*() {
      const options = { namespace: "app", url: "memory:" }
      for (const layer of [
        FromUrl.layer("memory:?ttl=5m", options),
        FromUrl.layerConfig({ ...options, variable: "LOCKS" })
      ]) {
        const { lines, result } = yield* logged(ttlInSeconds(layer))
        assert.strictEqual(yield* Effect.fromResult(result), 300)
        assert.lengthOf(lines, 1)
        assert.include(lines[0], `"url" is an unknown option of FromUrl.layer`)
      }
    }))

  it.effect("each option of layerConfig may be a Config", () =>
    Effect.gen(function*() {
      const options = { variable: Config.String("NAME"), defaults: { ttl: Config.Duration("TTL") } }
      assert.strictEqual(yield* ttlInSeconds(FromUrl.layerConfig(options)), 20)
      assert.strictEqual(yield* ttlInSeconds(FromUrl.layerConfig(Config.succeed({ variable: "LOCKS" }))), 300)
      const incomplete = FromUrl.layerConfig({ ...options, namespace: Config.String("STAGE") })
      assert.include(String(yield* Effect.flip(ttlInSeconds(incomplete))), "STAGE")
    }))

  it.effect("layerConfig reads an inherited option", () =>
    Effect.gen(function*() {
      const options = Object.create({ variable: "LOCKS", defaults: { ttl: Config.Duration("TTL") } })
      assert.strictEqual(yield* ttlInSeconds(FromUrl.layerConfig(options)), 20)
    }))
})
