import { assert, describe, it } from "@effect/vitest"
import { Duration, Effect, Fiber, Redacted } from "effect"
import { TestClock } from "effect/testing"
import { annotation } from "../../../src/backends/kubernetes/readLease.ts"
import { edit, fakeApi, type Process, processOn, remove, twoProcesses } from "../../support/backends/kubernetesLocks.ts"
import { immediately } from "../../support/immediately.ts"
import type { FakeApi } from "../../support/servers/kubernetesApi.ts"
import { until } from "../../support/until.ts"

const waiting = (api: FakeApi, process: Process, ownerId = "waiter") =>
  Effect.gen(function*() {
    yield* process.expectRefusal(ownerId, { willWait: true })
    process.methods()
    const fiber = yield* Effect.forkChild(process.backend.awaitTurn!({ key: "k", ownerId }), immediately)
    yield* until("a watch", () => api.watches > 0)
    return fiber
  })

const ended = (fiber: Fiber.Fiber<unknown, unknown>) => until("the turn", () => fiber.pollUnsafe() !== undefined)

const isOpen = (fiber: Fiber.Fiber<unknown, unknown>) =>
  Effect.map(Effect.andThen(TestClock.adjust(0), TestClock.adjust(0)), () => fiber.pollUnsafe() === undefined)

describe("a watch", () => {
  it.effect("a watch starts at the version of the refusal with one request, and ends with the release", () =>
    Effect.gen(function*() {
      const { api, one, two } = yield* twoProcesses
      const { handle } = yield* one.acquire("owner")
      const wakeUp = yield* waiting(api, two)
      assert.lengthOf(two.sent, 1)
      const { query } = two.sent[0]!
      assert.strictEqual(query.get("watch"), "1")
      assert.match(query.get("fieldSelector") ?? "", /^metadata\.name=k-/)
      assert.match(query.get("resourceVersion") ?? "", /^[0-9]+$/)
      assert.strictEqual(query.get("allowWatchBookmarks"), "true")
      assert.match(query.get("timeoutSeconds") ?? "", /^[0-9]+$/)
      yield* one.renewalOutcome("owner", handle)
      assert.isTrue(yield* isOpen(wakeUp), "a renewal does not wake the waiter")
      yield* one.release("owner", handle)
      yield* ended(wakeUp)
      yield* Fiber.join(wakeUp)
      yield* until("the end of the watch", () => api.watches === 0)
    }))

  it.effect("a watch does not miss a release between the refusal and its start", () =>
    Effect.gen(function*() {
      const { one, two } = yield* twoProcesses
      const { handle } = yield* one.acquire("owner")
      yield* two.expectRefusal("waiter", { willWait: true })
      yield* one.release("owner", handle)
      yield* one.acquire("next")
      const wakeUp = yield* Effect.forkChild(two.backend.awaitTurn!({ key: "k", ownerId: "waiter" }), immediately)
      yield* ended(wakeUp)
      yield* Fiber.join(wakeUp)
    }))

  it.effect("awaitTurn reads the lock first for an unknown owner id", () =>
    Effect.gen(function*() {
      const { one, two } = yield* twoProcesses
      yield* two.backend.awaitTurn!({ key: "k", ownerId: "waiter" })
      assert.deepStrictEqual(two.methods(), ["GET"])
      yield* one.release("owner", (yield* one.acquire("owner")).handle)
      yield* two.backend.awaitTurn!({ key: "k", ownerId: "waiter" })
      assert.deepStrictEqual(two.methods(), ["GET"])
    }))

  it.effect("a watch ignores bookmarks and events of unknown kinds", () =>
    Effect.gen(function*() {
      const { api, one, two } = yield* twoProcesses
      const { handle } = yield* one.acquire("owner")
      const wakeUp = yield* waiting(api, two)
      api.bookmark()
      api.say("")
      api.say(JSON.stringify({ type: "SOMETHING", object: {} }))
      assert.isTrue(yield* isOpen(wakeUp))
      yield* one.release("owner", handle)
      yield* ended(wakeUp)
    }))

  it.effect("a watch ends when the object is deleted", () =>
    Effect.gen(function*() {
      const { api, one, two } = yield* twoProcesses
      yield* one.acquire("owner")
      const wakeUp = yield* waiting(api, two)
      remove(api)
      yield* ended(wakeUp)
      yield* Fiber.join(wakeUp)
    }))

  it.effect("a watch from a compacted version (410) reads the lock and starts again", () =>
    Effect.gen(function*() {
      const { api, one, two } = yield* twoProcesses
      const { handle } = yield* one.acquire("owner")
      yield* two.expectRefusal("waiter", { willWait: true })
      yield* one.renewalOutcome("owner", handle)
      api.compact()
      two.methods()
      const wakeUp = yield* Effect.forkChild(two.backend.awaitTurn!({ key: "k", ownerId: "waiter" }), immediately)
      yield* until("the second watch", () => api.watches === 1)
      assert.deepStrictEqual(api.log.slice(-3).map((line) => line.split(" ")[0]), ["watch", "get", "watch"])
      yield* one.release("owner", handle)
      yield* ended(wakeUp)
      yield* Fiber.join(wakeUp)
    }))

  it.effect("a waiter is woken although the holder's last write is older than the server's history", () =>
    Effect.gen(function*() {
      const { api, one, two } = yield* twoProcesses
      const { handle } = yield* one.acquire("owner")
      yield* one.acquire("other", { key: "other" })
      api.compact()
      yield* two.expectRefusal("waiter", { willWait: true })
      two.methods()
      const wakeUp = yield* Effect.forkChild(two.backend.awaitTurn!({ key: "k", ownerId: "waiter" }), immediately)
      yield* until("a watch that stays open", () => api.watches === 1 || wakeUp.pollUnsafe() !== undefined)
      assert.isTrue(yield* isOpen(wakeUp), "the holder's Lease does not wake the waiter")
      assert.lengthOf(two.sent, 3)
      yield* one.release("owner", handle)
      yield* ended(wakeUp)
      yield* Fiber.join(wakeUp)
    }))

  it.effect("a watch that follows a 410 does not miss a release between the read and its start", () =>
    Effect.gen(function*() {
      const { api, one, two } = yield* twoProcesses
      yield* one.acquire("owner")
      two.fault = ({ query }) => {
        if (query.has("watch") && query.get("resourceVersion") !== "0") return { when: "before", status: 410 }
        if (query.has("watch")) edit(api, (lease) => delete lease.spec.holderIdentity)
        return undefined
      }
      yield* two.backend.awaitTurn!({ key: "k", ownerId: "waiter" })
    }))

  it.effect("a watch that gets the HTTP status 410 starts again", () =>
    Effect.gen(function*() {
      const { api, one, two } = yield* twoProcesses
      const { handle } = yield* one.acquire("owner")
      yield* two.expectRefusal("waiter", { willWait: true })
      let gone = true
      two.fault = ({ query }) => {
        if (!query.has("watch") || !gone) return undefined
        gone = false
        return { when: "before", status: 410 }
      }
      const wakeUp = yield* Effect.forkChild(two.backend.awaitTurn!({ key: "k", ownerId: "waiter" }), immediately)
      yield* until("the second watch", () => api.watches === 1)
      yield* one.release("owner", handle)
      yield* ended(wakeUp)
    }))

  it.effect("a watch that the server ends starts again, and finds a release in between", () =>
    Effect.gen(function*() {
      const { api, one, two } = yield* twoProcesses
      const { handle } = yield* one.acquire("owner")
      const wakeUp = yield* waiting(api, two)
      for (let round = 0; round < 6; round++) {
        yield* TestClock.adjust("4 minutes")
        yield* one.renewalOutcome("owner", handle)
        api.endWatches()
        yield* until("another watch", () => api.watches === 1)
      }
      yield* TestClock.adjust("2 seconds")
      assert.strictEqual(api.watches, 1)
      two.fault = ({ query }) => {
        if (!query.has("watch")) edit(api, (lease) => delete lease.spec.holderIdentity)
        return undefined
      }
      api.endWatches()
      yield* ended(wakeUp)
      yield* Fiber.join(wakeUp)
    }))

  it.effect("awaitTurn fails with Unreachable if the server keeps ending the watch at once", () =>
    Effect.gen(function*() {
      const { api, one, two } = yield* twoProcesses
      yield* one.acquire("owner")
      const wakeUp = yield* waiting(api, two)
      for (let round = 0; round < 3 && wakeUp.pollUnsafe() === undefined; round++) {
        yield* until("another watch", () => api.watches === 1 || wakeUp.pollUnsafe() !== undefined)
        api.endWatches()
      }
      yield* ended(wakeUp)
      assert.strictEqual((yield* Effect.flip(Fiber.join(wakeUp))).reason._tag, "Unreachable")
      assert.isBelow(two.sent.length, 8)
    }))

  it.effect("a watch that never ends is replaced after a few minutes", () =>
    Effect.gen(function*() {
      const { api, one, two } = yield* twoProcesses
      const { handle } = yield* one.acquire("owner", { ttl: Duration.minutes(10) })
      const wakeUp = yield* waiting(api, two)
      const before = api.log.filter((line) => line === "watch").length
      for (let minute = 0; minute < 5; minute++) {
        yield* one.renewalOutcome("owner", handle)
        yield* TestClock.adjust("1 minute")
      }
      yield* until("another watch", () => api.log.filter((line) => line === "watch").length === before + 1)
      assert.isUndefined(wakeUp.pollUnsafe())
    }))

  it.effect("a watch uses the current token", () =>
    Effect.gen(function*() {
      const all = ["get", "create", "update", "watch"]
      const api = yield* fakeApi({ tokens: new Map([["one", all]]) })
      let token = "one"
      const one = yield* processOn(api, { token: Effect.sync(() => Redacted.make(token)) })
      const { handle } = yield* one.acquire("owner")
      yield* one.expectRefusal("waiter", { willWait: true })
      token = "two"
      api.tokens = new Map([["two", all]])
      const wakeUp = yield* Effect.forkChild(one.backend.awaitTurn!({ key: "k", ownerId: "waiter" }), immediately)
      yield* until("a watch", () => api.watches === 1)
      yield* one.release("owner", handle)
      yield* ended(wakeUp)
      yield* Fiber.join(wakeUp)
      api.tokens = new Map()
      const error = yield* Effect.flip(one.backend.awaitTurn!({ key: "k", ownerId: "waiter" }))
      assert.include(error.reason, { _tag: "Unauthorized", isRetryable: true })
    }))

  it.effect("a forbidden watch causes Unauthorized, and the error names the missing verb", () =>
    Effect.gen(function*() {
      const api = yield* fakeApi({ tokens: new Map([["pod-token-1", ["get", "create", "update"]]]) })
      const one = yield* processOn(api, { token: Redacted.make("pod-token-1") })
      yield* one.acquire("owner")
      yield* one.expectRefusal("waiter", { willWait: true })
      const { reason } = yield* Effect.flip(one.backend.awaitTurn!({ key: "k", ownerId: "waiter" }))
      assert.strictEqual(reason._tag, "Unauthorized")
      assert.match(reason.detail, /not allowed to watch .*cannot watch resource/)
      api.tokens = new Map()
      const refusedToken = yield* Effect.flip(one.backend.awaitTurn!({ key: "k", ownerId: "waiter" }))
      assert.include(refusedToken.reason, { _tag: "Unauthorized", isRetryable: true })
    }))

  it.effect("an interrupted watch is closed", () =>
    Effect.gen(function*() {
      const { api, one, two } = yield* twoProcesses
      yield* one.acquire("owner")
      const wakeUp = yield* waiting(api, two)
      yield* Fiber.interrupt(wakeUp)
      yield* until("the end of the watch", () => api.watches === 0)
    }))

  it.effect("invalid events cause Protocol, and an ERROR event causes Unreachable", () =>
    Effect.gen(function*() {
      for (
        const [line, tag] of [
          ["<html>", "Protocol"],
          [JSON.stringify({ type: "MODIFIED", object: { kind: "Lease" } }), "Protocol"],
          [JSON.stringify({ type: "ERROR", object: { kind: "Status", code: 500 } }), "Unreachable"]
        ] as const
      ) {
        const { api, one, two } = yield* twoProcesses
        yield* one.acquire("owner")
        const wakeUp = yield* waiting(api, two)
        api.say(line)
        yield* ended(wakeUp)
        assert.strictEqual((yield* Effect.flip(Fiber.join(wakeUp))).reason._tag, tag)
        yield* until("the end of the watch", () => api.watches === 0)
      }
    }))

  it.effect("a waiter observes through its watch, and takes over one ttl after the last renewal", () =>
    Effect.gen(function*() {
      const { api, one, two } = yield* twoProcesses
      const { handle } = yield* one.acquire("owner")
      const wakeUp = yield* waiting(api, two)
      yield* TestClock.adjust("5 seconds")
      yield* one.renewalOutcome("owner", handle)
      assert.isTrue(yield* isOpen(wakeUp))
      yield* TestClock.adjust("10 seconds")
      yield* two.acquire("waiter")
    }))
})

describe("the attempt of a woken waiter", () => {
  const inTurn = { willWait: true, takesTurns: true } as const

  /** The release of `one` has woken "waiter" of `two`. */
  const woken = Effect.fnUntraced(function*(beforeRelease?: (api: FakeApi) => void) {
    const { api, one, two } = yield* twoProcesses
    const { handle } = yield* one.acquire("owner")
    yield* two.expectRefusal("waiter", inTurn)
    beforeRelease?.(api)
    yield* one.release("owner", handle)
    yield* two.awaitTurn("waiter")
    two.methods()
    return { api, one, two }
  })

  it.effect("a woken waiter acquires the lock with one request", () =>
    Effect.gen(function*() {
      const { two } = yield* woken()
      yield* two.acquire("waiter", inTurn)
      assert.deepStrictEqual(two.methods(), ["PUT"])
    }))

  it.effect("an outdated event does not replace a new holder, and is used only once", () =>
    Effect.gen(function*() {
      const { one, two } = yield* woken()
      yield* one.acquire("next")
      yield* two.expectRefusal("waiter", inTurn)
      yield* two.expectRefusal("waiter", inTurn)
      assert.deepStrictEqual(two.methods(), ["PUT", "GET", "GET"])
      assert.strictEqual(yield* one.holder, "next")
    }))

  it.effect("an event that is a second old is not used", () =>
    Effect.gen(function*() {
      const { two } = yield* woken()
      yield* TestClock.adjust("1 second")
      yield* two.acquire("waiter", inTurn)
      assert.deepStrictEqual(two.methods(), ["GET", "PUT"])
    }))

  it.effect("a standby reads first", () =>
    Effect.gen(function*() {
      const { two } = yield* woken()
      yield* two.acquire("waiter", { willWait: true })
      assert.deepStrictEqual(two.methods(), ["GET", "PUT"])
    }))

  it.effect("a woken waiter yields to a reservation that was made after its last attempt", () =>
    Effect.gen(function*() {
      const { two } = yield* woken((api) =>
        edit(api, ({ metadata }) => void (metadata.annotations[annotation.reservation] = "1-0-rival 5000"))
      )
      yield* two.expectRefusal("waiter", inTurn)
      assert.deepStrictEqual(two.methods(), ["GET"])
    }))
})
