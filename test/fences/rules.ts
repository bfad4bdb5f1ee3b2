/** The rules that every resource with a fence must keep. */
import { assert, describe, it } from "@effect/vitest"
import { Effect, type Scope } from "effect"
import type { Lease } from "effect-lock"
import type { Counter } from "./counters.ts"
import { leaseWith } from "./leases.ts"

/** When a holder shows its token: never, with its write, or before it reads. */
type When = "never" | "with the write" | "before the first read"

/** A holder reads, pauses, and writes after the next holder has read. Returns the number of lost updates. */
const lateWrite = (counter: Counter, old: Lease, next: Lease, when: When) =>
  Effect.gen(function*() {
    const { claim, read, write } = counter
    const begin = Effect.fnUntraced(function*(lease: Lease) {
      const access = when === "before the first read" ? yield* claim(lease) : { read, write }
      const count = yield* access.read
      const put = when === "with the write"
        ? Effect.flatMap(claim(lease), (access) => access.write(count + 1))
        : access.write(count + 1)
      return Effect.match(put, { onSuccess: () => 1, onFailure: () => 0 })
    })
    const before = yield* read
    const late = yield* begin(old)
    const ordinary = yield* begin(next)
    const acknowledged = (yield* late) + (yield* ordinary)
    return before + acknowledged - (yield* read)
  })

// More digits than a number of JavaScript or Lua has; and one digit less, which as text would be larger.
const tokens = [999_999_999_999_999_999n, 1_800_000_000_000_000_001n, 1_800_000_000_000_000_002n] as const

/** Registers the tests of a resource, each on a counter that is made for it. */
export const testFenceRules = (
  name: string,
  isThere: boolean,
  made: Effect.Effect<Counter, unknown, Scope.Scope>
): void => {
  describe.skipIf(!isThere)(`the fence of ${name}`, () => {
    it.live("the fence refuses an earlier holder after a later claim, and the error names both", () =>
      Effect.gen(function*() {
        const { claim, read } = yield* made
        const [first, second, third] = yield* Effect.forEach(tokens, (token) => leaseWith(token))
        yield* (yield* claim(first!)).write(1)
        const before = yield* claim(second!)
        yield* before.write(2)
        const after = yield* claim(third!)
        const refusal = yield* Effect.flip(before.write(5))
        assert.strictEqual(refusal.reason, "OlderToken")
        assert.strictEqual(refusal.resource, "counter")
        assert.deepStrictEqual({ ...refusal.token }, { value: tokens[1], ownerId: second!.ownerId, backend: "redis" })
        assert.deepStrictEqual({ ...refusal.seen }, { value: tokens[2], ownerId: third!.ownerId, backend: "redis" })
        yield* Effect.flip(claim(first!))
        yield* after.write(3)
        yield* after.write(4)
        assert.strictEqual(yield* read, 4)
      }))

    it.live("no update is lost if holders claim before their first read, and only then", () =>
      Effect.gen(function*() {
        const counter = yield* made
        const lost: Record<string, number> = {}
        let token = 10n
        for (const when of ["never", "with the write", "before the first read"] as const) {
          lost[when] = yield* lateWrite(counter, yield* leaseWith(++token), yield* leaseWith(++token), when)
        }
        assert.deepStrictEqual(lost, { "never": 1, "with the write": 1, "before the first read": 0 })
      }))

    it.live("the fence admits only the first of two holders with the same token, repeatedly", () =>
      Effect.gen(function*() {
        const { claim, read } = yield* made
        const [one, other] = [yield* leaseWith(7n), yield* leaseWith(7n)]
        const access = yield* claim(one)
        assert.strictEqual((yield* Effect.flip(claim(other))).reason, "SameToken")
        yield* (yield* claim(one)).write(1)
        yield* access.write(2)
        assert.strictEqual(yield* read, 2)
      }))

    it.live("after a reset to another backend, the fence admits only that backend's holders", () =>
      Effect.gen(function*() {
        const { claim, read, reset } = yield* made
        const [old, stale] = [yield* leaseWith(1_000_000n), yield* leaseWith(1_000_001n)]
        const before = yield* claim(old)
        const moved = yield* leaseWith(6n, "etcd")
        const { message, reason, seen, token } = yield* Effect.flip(claim(moved))
        assert.strictEqual(reason, "OtherBackend")
        assert.match(message, /refused fencing token 6 of etcd .*it has seen 1000000 of redis .*reset\("counter"/)
        yield* claim(stale)
        yield* Effect.flip(reset(seen, token))
        const now = yield* Effect.flip(claim(moved))
        yield* reset(now.seen, now.token)
        yield* (yield* claim(moved)).write(1)
        assert.strictEqual((yield* Effect.flip(before.write(5))).reason, "OtherBackend")
        yield* Effect.flip(claim(yield* leaseWith(2_000_000n)))
        assert.strictEqual(yield* read, 1)
      }))
  })
}
