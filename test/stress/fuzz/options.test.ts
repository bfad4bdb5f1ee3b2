/**
 * Options and keys from untyped callers or untrusted input are rejected before any request, or give a working lease.
 */
import { assert, describe, it } from "@effect/vitest"
import { Cause, Duration, Effect, Exit, Option, Result } from "effect"
import { InvalidLockRequest, Lock, LockDefaults, type LockOptions, withLock } from "effect-lock"
import { optionNames, resolve } from "../../../src/LockOptions.ts"
import {
  corrupted,
  count,
  Draw,
  hostileKeys,
  invalidKeys,
  isPolluted,
  metadata,
  numbers,
  sampleLabel,
  text,
  values
} from "../../support/corpus.ts"
import { backend } from "../../support/stubBackend.ts"

const names = [...optionNames]

const canary = "canary-in-an-option"

const shown = (options: object): string =>
  Object.entries(options).map(([name, value]) =>
    `${name}: ${typeof value} ${
      String(Result.getOrElse(
        Result.try(() => String(value)),
        () => "?"
      )).slice(0, 60)
    }`
  ).join(", ")

/** Asserts that the call is rejected without a request, or gives a lease that works and is released. */
const checkLockCall = (key: string, options: unknown, what: string) =>
  Effect.gen(function*() {
    const { count, holder, provide, real } = yield* backend()
    const exit = yield* withLock(key, options as LockOptions).pipe(
      Effect.flatMap((lease) =>
        Effect.gen(function*() {
          yield* lease.check
          const remaining = Duration.toMillis(yield* lease.remaining)
          assert.isTrue(remaining > 0 && Number.isFinite(remaining), what)
          assert.strictEqual(yield* lease.guard(Effect.succeed(5)), 5)
          assert.strictEqual(yield* holder(key), lease.ownerId)
        })
      ),
      Effect.scoped,
      provide,
      Effect.exit
    )
    if (Exit.isFailure(exit)) {
      const error = Exit.findErrorOption(exit)
      if (Option.isNone(error) || !(error.value instanceof InvalidLockRequest)) {
        return assert.fail(`${what}: ${Cause.pretty(exit.cause)}`)
      }
      assert.isAtMost(error.value.message.length, 2000, what)
      assert.strictEqual(count("acquire"), 0, `${what}: something was sent`)
      assert.strictEqual(count("release"), 0, `${what}: something was sent`)
      return "refused"
    }
    // Nobody releases the ticket of `supersede`.
    const tickets = (options as LockOptions | undefined)?.supersede ? 1 : 0
    assert.strictEqual(count("acquire"), count("release") + tickets, what)
    const left = yield* real.inspect({ key, budget: Duration.seconds(1) })
    assert.deepStrictEqual(left.filter(({ ownerId }) => !ownerId.startsWith("closed:")), [], what)
    return "granted"
  })

describe("options", () => {
  for (const name of names) {
    it.effect(`each odd value of ${name} is rejected before any request, or gives a working lease`, () =>
      Effect.gen(function*() {
        const verdicts = new Set<string>()
        for (const value of [...numbers, ...values]) {
          const options = { [name]: value }
          verdicts.add(yield* checkLockCall("k", options, shown(options)))
        }
        assert.isTrue(verdicts.has("refused"))
        assert.isFalse(isPolluted())
      }))
  }

  it(`random combinations of options are rejected, or resolve to consistent values (${sampleLabel})`, () => {
    const draw = new Draw(90)
    const pick = () =>
      draw.chance(0.5) ? draw.of(numbers) : draw.of([1, 50, 100, 250, 300, 999, 1000, 5000, 30_000, false])
    for (let left = count; left > 0; left--) {
      const options: Record<string, unknown> = {}
      for (let some = 1 + draw.below(4); some > 0; some--) options[draw.of(names)] = pick()
      if (draw.chance(0.3)) options["metadata"] = draw.chance(0.5) ? metadata(draw) : corrupted(draw, metadata(draw))
      const half = Object.fromEntries(Object.entries(options).slice(1))
      const resolved = resolve(
        { minTtl: 100, granularity: 0 },
        options as LockOptions,
        draw.chance(0.3) ? half as LockOptions : undefined,
        draw.chance(0.3) ? half as LockOptions : undefined
      )
      if (Result.isFailure(resolved)) {
        if (resolved.failure.message.length > 2000) assert.fail(shown(options))
        continue
      }
      const { maxHold, maxWaiters, operationTimeout, outageBudget, renewEvery, safetyMargin, ttl, wait } =
        resolved.success
      const sound = ttl >= 100 && ttl <= 86_400_000 && safetyMargin >= 0 && safetyMargin <= ttl / 4 &&
        operationTimeout > 0 && operationTimeout <= ttl / 3 && wait >= 0 && outageBudget >= 0 && maxHold > 0 &&
        Number.isSafeInteger(maxWaiters) && maxWaiters >= 0 &&
        (renewEvery === false || (renewEvery > 0 && renewEvery + operationTimeout < ttl - safetyMargin))
      if (!sound) assert.fail(`${shown(options)}: ${JSON.stringify(resolved.success)}`)
      for (const value of Object.values(resolved.success.metadata)) {
        if (typeof value !== "string") assert.fail(shown(options))
      }
    }
    assert.isFalse(isPolluted())
  })

  it.live("an unknown option is refused in one line, without its value", () =>
    Effect.gen(function*() {
      const { provide } = yield* backend()
      const { message } = yield* Effect.flip(provide(Effect.scoped(withLock("k", { "a\n": canary } as never))))
      assert.include(message, "is an unknown option")
      assert.notInclude(message, canary)
      assert.notInclude(message, "\n")
    }))

  it.effect("each odd ttl in LockDefaults is rejected before any request, or gives a working lease", () =>
    Effect.gen(function*() {
      for (const value of numbers) {
        const exit = yield* checkLockCall("k", {}, "defaults").pipe(
          Effect.provideService(LockDefaults, { ttl: value as Duration.Input }),
          Effect.exit
        )
        assert.isTrue(Exit.isSuccess(exit), String(exit))
      }
    }))

  it.live("metadata with names such as __proto__ is stored and returned as data", () =>
    Effect.gen(function*() {
      const { provide } = yield* backend()
      const written = JSON.parse(
        "{\"__proto__\":\"a\",\"constructor\":\"b\",\"toString\":\"c\",\"hasOwnProperty\":\"d\"}"
      )
      const holders = yield* Lock.inspect("k").pipe(Lock.guard("k", { metadata: written }), provide)
      assert.deepStrictEqual(Object.entries(holders[0]?.metadata ?? {}), Object.entries(written))
      assert.isFalse(isPolluted())
    }))
})

describe("keys", () => {
  it.live("each valid key can be locked, and each invalid key is rejected before any request", () =>
    Effect.gen(function*() {
      for (const key of hostileKeys) {
        assert.strictEqual(yield* checkLockCall(key, {}, key), "granted", JSON.stringify(key))
      }
      for (const key of invalidKeys) {
        assert.strictEqual(yield* checkLockCall(key, {}, key.slice(0, 80)), "refused", JSON.stringify(key.slice(0, 80)))
      }
      for (const key of numbers) {
        if (typeof key === "string" && key !== "") continue
        assert.strictEqual(yield* checkLockCall(key as string, {}, typeof key), "refused", typeof key)
      }
    }))

  it.live("a random key can be locked, or is rejected before any request", () =>
    Effect.gen(function*() {
      const draw = new Draw(91)
      for (let left = 500; left > 0; left--) {
        const key = draw.chance(0.3)
          ? `${text(draw)}${draw.of(["\0", "\r\n", "\ud800", ""])}${text(draw)}`
          : text(draw, 40)
        yield* checkLockCall(key, {}, JSON.stringify(key))
      }
    }))

  it.live("Lock.break rejects an invalid owner id with InvalidLockRequest", () =>
    Effect.gen(function*() {
      const { provide } = yield* backend()
      for (const ownerId of [...invalidKeys, 5 as never, null as never]) {
        const exit = yield* Effect.exit(provide(Lock.break("k", ownerId)))
        assert.instanceOf(Option.getOrUndefined(Exit.findErrorOption(exit)), InvalidLockRequest)
      }
    }))
})
