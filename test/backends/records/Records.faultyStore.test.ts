/**
 * Faulty stores and invalid options: each causes a typed error, and never a grant.
 */
import { assert, describe, it } from "@effect/vitest"
import { Config, Effect, Fiber, Stream } from "effect"
import { Lock, type LockBackend, LockBackendError, Unauthorized } from "effect-lock"
import * as Records from "effect-lock/layers/Records"
import { TestClock } from "effect/testing"
import { MemoryRecords } from "../../support/backends/memoryRecords.ts"

const once = Lock.guard(Effect.void, "k", { wait: 0 })

/** The error of a program on a store, which may take an hour. */
const errorOf = <E>(store: Records.Store, program: Effect.Effect<unknown, E, LockBackend>) =>
  Effect.gen(function*() {
    const fiber = yield* program.pipe(Effect.provide(Records.layer(store)), Effect.flip, Effect.forkChild)
    for (let step = 0; step < 3600 && fiber.pollUnsafe() === undefined; step++) {
      // Time passes only after the store has had every chance to answer.
      for (let iteration = 0; iteration < 40; iteration++) yield* Effect.yieldNow
      yield* TestClock.adjust("1 second")
    }
    const error = yield* Effect.orDie(Fiber.join(fiber))
    assert(error instanceof LockBackendError, String(error))
    return error
  })

describe("a store that misbehaves", () => {
  const nonsense = [null, 7, "text", {}, { text: "", version: 1 }, { text: "", version: "" }]
  const behaviours: ReadonlyArray<readonly [string, reason: string, () => unknown]> = [
    ["throws", "Protocol", () => assert.fail("thrown")],
    ["dies", "Protocol", () => Effect.die("bug")],
    ["fails with a custom error", "Protocol", () => Effect.fail({ _tag: "Unreachable" })],
    ["fails with a reason", "Unauthorized", () => Effect.fail(new Unauthorized({ detail: "no" }))],
    ["returns a promise", "Protocol", () => Promise.resolve(undefined)],
    ["returns nothing", "Protocol", () => undefined],
    ["interrupts itself", "Unreachable", () => Effect.interrupt],
    ["hangs", "TimedOut", () => Effect.never],
    ...nonsense.map((answer) =>
      [`returns ${JSON.stringify(answer)}`, "Protocol", () => Effect.succeed(answer)] as const
    )
  ]

  for (const [what, reason, behave] of behaviours) {
    it.effect(`a store that ${what} causes ${reason}`, () =>
      Effect.gen(function*() {
        const memory = new MemoryRecords()
        yield* Effect.provide(once, Records.layer(memory.store()))
        yield* TestClock.adjust("2 days")
        const list = () => {
          const answer = behave()
          return Effect.isEffect(answer) ? Stream.fromEffect(answer) : answer
        }
        const having = (changes: object) => memory.store(changes)
        const errors = [
          yield* errorOf(having({ read: behave }), once),
          yield* errorOf(having({ write: behave }), once),
          yield* errorOf(having({ list }), Stream.runDrain(Lock.list())),
          yield* errorOf(memory.store(), Records.prune(having({ remove: behave }), { olderThan: "1 day" }))
        ]
        assert.deepStrictEqual<ReadonlyArray<string>>(
          errors.map((error) => error.reason._tag),
          errors.map(() => reason)
        )
        assert.deepStrictEqual(errors.slice(0, 2).map(({ outcome }) => outcome), ["none", "unknown"])
      }))
  }

  it.effect("a store that hangs and cannot be interrupted causes TimedOut", () =>
    Effect.gen(function*() {
      const store = new MemoryRecords().store({ read: () => Effect.uninterruptible(Effect.never) })
      assert.strictEqual((yield* errorOf(store, once)).reason._tag, "TimedOut")
    }))

  it.effect("a store that refuses every write causes Misconfigured, not contention", () =>
    Effect.gen(function*() {
      const store = new MemoryRecords().store({ write: () => Effect.undefined })
      assert.strictEqual((yield* errorOf(store, once)).reason._tag, "Misconfigured")
    }))

  it.effect("a store that is not ready gets no request", () =>
    Effect.gen(function*() {
      const memory = new MemoryRecords()
      const store = memory.store({ ready: () => Effect.never })
      assert.strictEqual((yield* errorOf(store, once)).outcome, "none")
      yield* errorOf(store, Stream.runDrain(Lock.list()))
      assert.deepStrictEqual(memory.operations(), [])
    }))

  it.effect("a watch that ends at once causes Unreachable, not a wake-up", () =>
    Effect.gen(function*() {
      const backend = yield* Records.make(new MemoryRecords().store({ watch: () => Stream.empty }))
      assert.strictEqual(
        (yield* Effect.flip(backend.awaitTurn!({ key: "k", ownerId: "a" }))).reason._tag,
        "Unreachable"
      )
    }))

  it.effect("foreign data, a later format or another lock's record causes Protocol, and is not overwritten", () =>
    Effect.gen(function*() {
      const memory = new MemoryRecords()
      yield* Effect.provide(once, Records.layer(memory.store()))
      const record = JSON.parse(memory.entries.get("n-/l-k")!.text)
      for (const content of ["hunter2", { ...record, "effect-lock": 2 }, { ...record, key: "hunter2" }]) {
        const { version } = memory.set("n-/l-k", JSON.stringify(content))
        const error = yield* errorOf(memory.store(), once)
        assert.strictEqual(error.reason._tag, "Protocol")
        assert.notInclude(error.message, "hunter2")
        assert.strictEqual(memory.entries.get("n-/l-k")!.version, version)
      }
    }))

  for (const ignored of ["create", "replace"]) {
    it.effect(`a store that ignores the condition of a ${ignored} causes Misconfigured, and the lock stays free`, () =>
      Effect.gen(function*() {
        const memory = new MemoryRecords()
        const store = memory.store({
          isConditional: undefined,
          write: (name, text, version, timeout) =>
            (version === undefined) === (ignored === "create")
              ? Effect.sync(() => memory.set(name, text))
              : memory.store().write(name, text, version, timeout)
        })
        assert.strictEqual((yield* errorOf(store, Effect.andThen(once, once))).reason._tag, "Misconfigured")
        assert.strictEqual(JSON.parse(memory.entries.get("n-/l-k")!.text).state, "free")
      }))
  }
})

describe("options", () => {
  it.effect("invalid options fail with Misconfigured before anything is sent", () =>
    Effect.gen(function*() {
      const memory = new MemoryRecords()
      const store = memory.store()
      const changes = [
        { read: undefined },
        { write: 1 },
        { tellsAge: undefined },
        { tellsAge: "no" },
        { isConditional: "no" },
        { list: null },
        { name: "" },
        { name: 1 },
        { minTtl: 0 },
        { minTtl: NaN },
        { minTtl: "soon" }
      ]
      const stores = [undefined, null, "store", ...changes.map((change) => ({ ...store, ...change }))]
      const options = [null, 1, { namespace: 1 }, { namespace: "\0" }, { defaults: 1 }, { defaults: { ttl: -1 } }]
      const pruning = [
        undefined,
        null,
        { olderThan: "1 day", dryRun: true },
        { olderThan: "1 day", namespace: 1 },
        ...[undefined, "23 hours", "soon", NaN, -1].map((olderThan) => ({ olderThan }))
      ]
      const calls = [
        ...stores.map((each) => Effect.asVoid(Records.make(each as never))),
        ...options.map((each) => Effect.asVoid(Records.make(store, each as never))),
        ...pruning.map((each) => Effect.asVoid(Records.prune(store, each as never))),
        Effect.asVoid(Records.prune({ ...store, remove: undefined }, { olderThan: "1 day" }))
      ]
      for (const [index, call] of calls.entries()) {
        const ended = yield* Effect.match(call, { onFailure: ({ reason }) => reason._tag, onSuccess: () => "accepted" })
        assert.strictEqual(ended, "Misconfigured", `call ${index}`)
      }
      assert.deepStrictEqual(memory.operations(), [])
    }))

  it.effect("an unknown option fails with Misconfigured", () =>
    Effect.gen(function*() {
      const error = yield* Effect.flip(Records.make(new MemoryRecords().store(), { keyspace: "a" } as never))
      assert.include(error.message, `Misconfigured: "keyspace" is an unknown option`)
    }))

  it.effect("layerConfig reads options from configuration, and accepts a store that is a class instance", () =>
    Effect.gen(function*() {
      const memory = new MemoryRecords()
      class Mine implements Records.Store {
        readonly tellsAge = true
        readonly #real = memory.store()
        read(...args: Parameters<Records.Store["read"]>) {
          return this.#real.read(...args)
        }
        write(...args: Parameters<Records.Store["write"]>) {
          return this.#real.write(...args)
        }
      }
      yield* Effect.provide(once, Records.layerConfig(new Mine(), { namespace: Config.succeed("billing") }))
      assert.deepStrictEqual([...memory.entries.keys()], ["n-billing/l-k"])
    }))
})
