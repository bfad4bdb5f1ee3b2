/** Locks by URL, as far as they need no server. */
import { assert, describe, it, vi } from "@effect/vitest"
import { Config, ConfigProvider, Duration, Effect, type Layer, Option, Redacted } from "effect"
import { Lock, LockBackend, withLock } from "effect-lock"
import * as FromUrl from "effect-lock/fromUrl"
import { fromUrl } from "effect-lock/promises/fromUrl"
import { withVariables } from "./support/servers/variables.ts"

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

  it.effect("an unknown option fails with Misconfigured", () =>
    Effect.gen(function*() {
      const options = { namespace: "app", url: "memory:" }
      for (const layer of [
        FromUrl.layer("memory:?ttl=5m", options),
        FromUrl.layerConfig({ ...options, variable: "LOCKS" })
      ]) {
        assert.include(String(yield* Effect.flip(ttlInSeconds(layer))), `Misconfigured: "url" is an unknown option`)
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

describe("EFFECT_LOCK_NAMESPACE, which only the command line uses", () => {
  /** The layer's namespace, or its error. */
  const outcomeOf = Effect.fnUntraced(function*(inVariable: string, url: FromUrl.LockUrl, options?: FromUrl.Options) {
    yield* withVariables({ EFFECT_LOCK_URL: inVariable, EFFECT_LOCK_NAMESPACE: "cron" })
    return yield* Effect.match(Effect.provide(LockBackend, FromUrl.layer(Redacted.make(url), options)), {
      onSuccess: ({ namespace = "" }) => namespace,
      onFailure: ({ message }) => message
    })
  }, Effect.scoped)

  it.effect("FromUrl.layer fails if its URL is EFFECT_LOCK_URL, and advises the option that keeps its locks", () =>
    Effect.gen(function*() {
      const without = yield* outcomeOf("memory:", "memory:")
      assert.match(without, /Misconfigured: only the command line reads .* no namespace.* option namespace: ""\. /)
      const other = yield* outcomeOf("memory:?namespace=shop", "memory:?namespace=shop")
      assert.match(other, /Misconfigured: only the command line reads .* option namespace, with the URL's value\. /)
    }))

  it.effect("FromUrl.layer accepts another URL, the same namespace, or a namespace in its options", () =>
    Effect.gen(function*() {
      assert.strictEqual(yield* outcomeOf("memory:?ttl=1m", "memory:"), "")
      assert.strictEqual(yield* outcomeOf("memory:?namespace=cron", "memory:?namespace=cron"), "cron")
      assert.strictEqual(yield* outcomeOf("memory:", "memory:", { namespace: "" }), "")
    }))

  it.effect("FromUrl.layer reads neither variable on Deno, which would prompt for a permission", () =>
    Effect.gen(function*() {
      const { env } = process
      const read: Array<string | symbol> = []
      yield* Effect.addFinalizer(() => Effect.sync(() => void (vi.unstubAllGlobals(), process.env = env)))
      vi.stubGlobal("Deno", {})
      process.env = new Proxy(env, { get: (target, name) => (read.push(name), Reflect.get(target, name)) })
      yield* Effect.provide(Effect.void, FromUrl.layer("memory:"))
      assert.isEmpty(read.filter((name) => String(name).startsWith("EFFECT_LOCK_")))
    }))

  it.live("a call of fromUrl rejects", () =>
    Effect.gen(function*() {
      yield* withVariables({ EFFECT_LOCK_URL: "memory:", EFFECT_LOCK_NAMESPACE: "cron" })
      const locks = fromUrl(process.env["EFFECT_LOCK_URL"])
      const outcome = yield* Effect.promise(() => locks.withLock("k", () => "ran").catch(String).finally(locks.close))
      assert.include(outcome, "only the command line reads EFFECT_LOCK_NAMESPACE")
    }))
})
