import { assert, describe, it } from "@effect/vitest"
import { Duration, Effect, Option, Stream } from "effect"
import { LockBackendError } from "effect-lock"
import { hostname } from "node:os"
import { vi } from "vitest"
import { type Backend, build, type InnerOperations } from "../../../src/backends/support/buildBackend.ts"
import type { Capabilities } from "../../../src/LockBackend.ts"
import { Protocol } from "../../../src/LockError.ts"

const budget = Duration.seconds(1)
const ttl = Duration.seconds(10)
const acquire = { key: "k", ownerId: "a", ttl, metadata: {}, willWait: true, budget }
const renewal = { key: "k", ownerId: "a", ttl, handle: "1", budget }
const release = { key: "k", ownerId: "a", handle: Option.none(), unanswered: false, budget }

const capabilities: Capabilities = {
  minTtl: ttl,
  ttlGranularity: Duration.zero,
  fencing: { grade: "strict" },
  fair: false,
  lateWrites: "refused",
  drain: true
}

/** A backend whose inner operations fail with numbers. */
const backend: Backend<number> = {
  name: "abacus",
  reasonOf: (failure) => new Protocol({ detail: `bead ${failure}` })
}

const fails = (failure: number) => () => Effect.fail(failure)

const required = {
  capabilities,
  tryAcquire: fails(1),
  renew: fails(2),
  release: fails(3),
  inspect: fails(4)
} satisfies InnerOperations<number>

describe("build", () => {
  it.effect("an operation's error names the backend, the operation and the key", () =>
    Effect.gen(function*() {
      const made = yield* build(backend, Effect.succeed("open"), (opened): InnerOperations<number> => {
        assert.strictEqual(opened, "open")
        return {
          ...required,
          awaitTurn: fails(5),
          list: () => Stream.fail(6),
          break: fails(7)
        }
      })
      const errors: ReadonlyArray<readonly [Effect.Effect<unknown, LockBackendError>, string, string | undefined]> = [
        [made.tryAcquire(acquire), "acquire", "k"],
        [made.renew(renewal), "renew", "k"],
        [made.release(release), "release", "k"],
        [made.inspect({ key: "k", budget }), "inspect", "k"],
        [made.awaitTurn!({ key: "k", ownerId: "a" }), "awaitTurn", "k"],
        [Stream.runDrain(made.list!("prefix")), "list", undefined],
        [made.break!({ key: "k", ownerId: "a", now: true, budget }), "break", "k"]
      ]
      for (const [index, [call, operation, key]] of errors.entries()) {
        const error = yield* Effect.flip(call)
        assert.instanceOf(error, LockBackendError)
        assert.strictEqual(error.backend, "abacus")
        assert.strictEqual(error.operation, operation)
        assert.strictEqual(error.key, key)
        assert.strictEqual(error.reason.detail, `bead ${index + 1}`)
      }
    }))

  it.effect("an error while opening the backend has no key", () =>
    Effect.gen(function*() {
      const error = yield* Effect.flip(build(backend, Effect.fail(8), () => required))
      assert.strictEqual(error.message, "abacus: the backend could not be built: Protocol: bead 8")
      assert.isFalse("key" in error)
    }))

  it.effect("build adds no optional operation, and keeps the name, the capabilities and the defaults", () =>
    Effect.gen(function*() {
      const defaults = { ttl: "20 seconds" } as const
      const made = yield* build(backend, Effect.void, () => ({ ...required, defaults }))
      assert.isUndefined(made.awaitTurn)
      assert.isUndefined(made.list)
      assert.isUndefined(made.break)
      assert.strictEqual(made.name, "abacus")
      assert.strictEqual(made.capabilities, capabilities)
      assert.deepStrictEqual(made.defaults, {
        ...defaults,
        handOver: "250 millis",
        metadata: { host: hostname(), pid: String(process.pid) }
      })
    }))

  it.effect.each([[false, false], ["25 millis", "25 millis"], [undefined, "250 millis"]] as const)(
    "a backend's default handOver of %s becomes %s",
    ([handOver, expected]) =>
      Effect.gen(function*() {
        const defaults = { handOver, metadata: false } as const
        const made = yield* build(backend, Effect.void, () => ({ ...required, defaults }))
        assert.deepStrictEqual(made.defaults, { handOver: expected, metadata: false })
      })
  )

  it.effect("the metadata has no host if the runtime denies its name, as Deno does", () =>
    Effect.gen(function*() {
      yield* Effect.acquireRelease(
        Effect.sync(() => vi.spyOn(process.getBuiltinModule("node:os"), "hostname").mockThrow(new Error("NotCapable"))),
        (spy) => Effect.sync(() => spy.mockRestore())
      )
      const made = yield* build(backend, Effect.void, () => required)
      assert.deepStrictEqual(made.defaults?.metadata, { pid: String(process.pid) })
    }))

  it.effect("build passes replies on unchanged", () =>
    Effect.gen(function*() {
      const lost = { _tag: "Lost", reason: "Gone" } as const
      const made = yield* build(backend, Effect.void, () => ({ ...required, renew: () => Effect.succeed(lost) }))
      assert.strictEqual(yield* made.renew(renewal), lost)
    }))
})
