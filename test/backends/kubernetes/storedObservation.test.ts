/**
 * Takeover after a crash by processes that try once. Each attempt below comes from a new process.
 */
import { assert, describe, it } from "@effect/vitest"
import { Clock, Duration, Effect, Fiber } from "effect"
import { TestClock } from "effect/testing"
import { edit, fakeApi, observations, processOn, ttl } from "../../support/backends/kubernetesLocks.ts"
import { tokenOf } from "../../support/backends/operations.ts"
import { immediately } from "../../support/immediately.ts"
import { until } from "../../support/until.ts"
import { crashed, fresh, tryOnce } from "./singleAttempts.ts"

const isObservationRequest = ({ path }: { readonly path: string }) => path.endsWith(".seen")

describe("processes that try once after a crash", () => {
  it.effect("a process takes over one ttl, the allowed skew and a second after the first attempt", () =>
    Effect.gen(function*() {
      const { api, token } = yield* crashed
      assert.strictEqual(yield* tryOnce(api), "Held")
      assert.lengthOf(observations(api), 1)
      for (let second = 1; second < 21; second++) {
        yield* TestClock.adjust("1 second")
        assert.strictEqual(yield* tryOnce(api), "Held", `${second} s after the first look`)
      }
      yield* TestClock.adjust("1 second")
      const next = yield* (yield* processOn(api)).acquire("next")
      assert.isTrue(tokenOf(next) > token)
      yield* TestClock.adjust(0)
      assert.lengthOf(observations(api), 0, "the next holder removes the observation")
    }))

  it.effect("maxSkew sets how much longer a stored observation must last", () =>
    Effect.gen(function*() {
      const { api } = yield* crashed
      yield* tryOnce(api)
      yield* TestClock.adjust("12 seconds")
      assert.strictEqual(yield* tryOnce(api, { maxSkew: "2 seconds" }), "Held")
      assert.strictEqual(yield* tryOnce(api, { maxSkew: "1 second" }), "Acquired")
    }))

  it.effect("processes store one observation for each version, in a separate object", () =>
    Effect.gen(function*() {
      const { api } = yield* crashed
      const version = api.leases[0].metadata.resourceVersion
      for (let index = 0; index < 5; index++) yield* tryOnce(api)
      const writes = api.log.filter((line) => !line.startsWith("get"))
      assert.lengthOf(writes, 2)
      assert.match(writes[1] ?? "", /^create/)
      assert.strictEqual(
        api.leases.find(({ spec }) => spec.holderIdentity === "dead").metadata.resourceVersion,
        version
      )
    }))

  it.effect("a waiter still takes over if the observation can't be stored, however that fails", () =>
    Effect.gen(function*() {
      for (
        const fault of [
          { when: "before", status: 403 },
          { when: "after", status: 500 },
          { when: "before", drop: true },
          { when: "before", delay: "1 hour" }
        ] as const
      ) {
        const { api } = yield* crashed
        const process = yield* fresh(api, {
          fault: (request) => isObservationRequest(request) || request.method === "POST" ? fault : undefined
        })
        const first = yield* Effect.forkChild(process.expectRefusal("other"), immediately)
        yield* until("a read of the observation", () => process.sent.some(isObservationRequest))
        // Of the 3 seconds that the call has.
        yield* TestClock.adjust("1 second")
        yield* until("a refusal, whatever becomes of the observation", () => first.pollUnsafe() !== undefined)
        yield* Fiber.join(first)
        yield* TestClock.adjust("9 seconds")
        yield* process.acquire("other")
      }
    }))

  it.effect("a foreign object with the observation's name is neither trusted nor changed", () =>
    Effect.gen(function*() {
      const { api } = yield* crashed
      const lock = api.leases[0].metadata.name
      const foreign = { metadata: { name: `${lock}.seen` }, spec: { holderIdentity: "somebody" } }
      api.handle({
        method: "POST",
        path: "/apis/coordination.k8s.io/v1/namespaces/default/leases",
        query: new URLSearchParams(),
        headers: {},
        body: JSON.stringify(foreign)
      })
      const before = observations(api)
      yield* tryOnce(api)
      yield* TestClock.adjust("1 hour")
      assert.strictEqual(yield* tryOnce(api), "Held")
      assert.deepStrictEqual(observations(api), before)
    }))
})

describe("a holder that is alive", () => {
  it.effect("a holder that renews on time is never replaced, and costs other callers one read", () =>
    Effect.gen(function*() {
      yield* TestClock.setTime(1_800_000_000_000)
      const api = yield* fakeApi()
      const holder = yield* processOn(api)
      const { handle } = yield* holder.acquire("owner")
      for (let round = 0; round < 12; round++) {
        yield* TestClock.adjust("3 seconds")
        const process = yield* processOn(api)
        yield* process.expectRefusal(`other-${round}`)
        assert.deepStrictEqual(process.methods(), ["GET"])
        assert.strictEqual(yield* holder.renewalOutcome("owner", handle), "Renewed")
      }
    }))

  it.effect("an observation from before a renewal never replaces the holder, however late it renews", () =>
    Effect.gen(function*() {
      yield* TestClock.setTime(1_800_000_000_000)
      const api = yield* fakeApi()
      const holder = yield* processOn(api)
      const { handle } = yield* holder.acquire("owner")
      for (let round = 0; round < 8; round++) {
        for (let second = 0; second < 9; second++) {
          yield* TestClock.adjust("1 second")
          assert.strictEqual(yield* tryOnce(api, { maxSkew: 0 }), "Held")
        }
        assert.strictEqual(yield* holder.renewalOutcome("owner", handle), "Renewed")
        assert.lengthOf(observations(api), 1)
      }
    }))

  it.effect("a renewal counts as a change although others reset the renewal annotations", () =>
    Effect.gen(function*() {
      yield* TestClock.setTime(1_800_000_000_000)
      const api = yield* fakeApi()
      const holder = yield* processOn(api)
      const { handle } = yield* holder.acquire("owner")
      const watcher = yield* processOn(api)
      for (let round = 0; round < 8; round++) {
        edit(api, ({ metadata: { annotations } }) => {
          for (const name of ["renewal", "renewals"]) {
            annotations[`effect-lock/${name}`] = ["NaN", "1e999", "-1"][round % 3]
          }
        })
        assert.strictEqual(yield* holder.renewalOutcome("owner", handle), "Renewed")
        yield* watcher.expectRefusal("other")
        yield* TestClock.adjust("4 seconds")
      }
    }))

  it.effect("a foreign lease is observed first however old it seems, because it has only its holder's time", () =>
    Effect.gen(function*() {
      const { api } = yield* crashed
      edit(api, (lease) => {
        lease.spec.holderIdentity = "pod-7"
      })
      yield* TestClock.adjust("1 day")
      assert.strictEqual(yield* tryOnce(api), "Held")
    }))

  it.effect("any change to a foreign lease counts as a renewal", () =>
    Effect.gen(function*() {
      const { api } = yield* crashed
      edit(api, (lease) => {
        lease.spec = { holderIdentity: "pod-7", leaseDurationSeconds: 10 }
      })
      for (let round = 0; round < 5; round++) {
        yield* TestClock.adjust("20 seconds")
        assert.strictEqual(yield* tryOnce(api), "Held")
        edit(api, (lease) => {
          lease.metadata.annotations["example.com/round"] = String(round)
        })
      }
      assert.strictEqual(yield* tryOnce(api), "Held")
      yield* TestClock.adjust("21 seconds")
      assert.strictEqual(yield* tryOnce(api), "Acquired")
    }))
})

describe("API servers' clocks", () => {
  it.effect("no lease expires early if the servers' clocks differ by the allowed skew", () =>
    Effect.gen(function*() {
      for (const [first, second] of [[0, 5000], [5000, 0], [-5000, 5000], [5000, -5000]] as const) {
        const { api } = yield* crashed
        const observedAt = yield* Clock.currentTimeMillis
        yield* tryOnce(api, { ahead: first })
        while ((yield* tryOnce(api, { ahead: second })) === "Held") {
          yield* TestClock.adjust("1 second")
          if ((yield* Clock.currentTimeMillis) - observedAt > 32_000) assert.fail("nobody gets in")
        }
        const unchangedFor = (yield* Clock.currentTimeMillis) - observedAt
        assert.isAtLeast(unchangedFor, Duration.toMillis(ttl), `servers ${first} and ${second} ms ahead`)
      }
    }))

  const stepped = Effect.gen(function*() {
    yield* TestClock.setTime(1_800_000_000_000)
    const clock = yield* Clock.Clock
    const step = { by: 0 }
    const api = yield* fakeApi({ now: () => clock.currentTimeMillisUnsafe() + step.by })
    const holder = yield* processOn(api)
    const first = yield* holder.acquire("owner")
    yield* TestClock.adjust("5 seconds")
    yield* tryOnce(api)
    return { api, holder, first, step }
  })

  it.effect("a clock that is set back by an hour delays the takeover by one more observation", () =>
    Effect.gen(function*() {
      const { api, step } = yield* stepped
      step.by = -3_600_000
      yield* TestClock.adjust("21 seconds")
      assert.strictEqual(yield* tryOnce(api), "Held")
      yield* TestClock.adjust("20 seconds")
      assert.strictEqual(yield* tryOnce(api), "Held")
      yield* TestClock.adjust("1 second")
      assert.strictEqual(yield* tryOnce(api), "Acquired")
    }))

  it.effect("a clock set forward by the allowed skew does no harm; by an hour, the next holder has a larger token", () =>
    Effect.gen(function*() {
      const { api, first, holder, step } = yield* stepped
      step.by = 10_000
      assert.strictEqual(yield* tryOnce(api), "Held")
      step.by = 3_600_000
      const next = yield* (yield* processOn(api)).acquire("next")
      assert.isTrue(tokenOf(next) > tokenOf(first))
      assert.strictEqual(yield* holder.renewalOutcome("owner", first.handle), "Taken")
    }))
})
