/**
 * This release and earlier ones on one lock: what each writes, and how the others read it.
 */
import { assert, describe, it } from "@effect/vitest"
import { Duration, Effect } from "effect"
import { TestClock } from "effect/testing"
import { closedBy } from "../../../src/LockBackend.ts"
import { edit, fakeApi, observations, only, processOn, ttl } from "../../support/backends/kubernetesLocks.ts"
import type { FakeApi } from "../../support/servers/kubernetesApi.ts"

type Notes = Record<string, string | undefined>
const notesOf = (lease: ReturnType<typeof only>): Notes => lease.metadata.annotations

/** What an earlier release observes of a lease. It takes over when this has not changed for the lease's duration. */
const versionByRelease = {
  "0.1": (lease: ReturnType<typeof only>): string => {
    const { metadata: { annotations, resourceVersion, uid }, spec } = lease
    return annotations["effect-lock/owner-id"] === spec.holderIdentity
      ? `${uid} ${annotations["effect-lock/grant"]} ${annotations["effect-lock/renewals"]}`
      : `${uid} ${resourceVersion}`
  },
  "0.2": ({ metadata: { annotations, uid } }: ReturnType<typeof only>): string =>
    `${uid} ${annotations["effect-lock/grant"]} ${annotations["effect-lock/renewal"] ?? ""}`
}

/** A holder of the first release, which counts its renewals and keeps the annotations that it does not know. */
const first = {
  take: (api: FakeApi, ownerId: string) =>
    edit(api, ({ metadata: { annotations }, spec }) => {
      for (const name of ["fencing-token", "draining"]) delete annotations[`effect-lock/${name}`]
      Object.assign(annotations, {
        "effect-lock/owner-id": ownerId,
        "effect-lock/grant": `grant-of-${ownerId}`,
        "effect-lock/renewals": "0",
        "effect-lock/metadata": "{}"
      })
      Object.assign(spec, { holderIdentity: ownerId, leaseDurationSeconds: Duration.toSeconds(ttl) })
    }),
  renew: (api: FakeApi) =>
    edit(api, ({ metadata: { annotations } }) => {
      annotations["effect-lock/renewals"] = String(Number(annotations["effect-lock/renewals"]) + 1)
    })
}

/** The observation that 0.2 stores for the next process when it finds a renewal overdue. */
const noteAsSecondRelease = (api: FakeApi, ago: Duration.Duration) =>
  Effect.clockWith((clock) =>
    Effect.sync(() => {
      const { metadata } = only(api)
      const annotations = {
        "effect-lock/namespace": metadata.annotations["effect-lock/namespace"],
        "effect-lock/key": metadata.annotations["effect-lock/key"],
        "effect-lock/seen": versionByRelease["0.2"](only(api)),
        "effect-lock/seen-at": new Date(clock.currentTimeMillisUnsafe() - Duration.toMillis(ago)).toISOString()
      }
      const reply = api.handle({
        method: "POST",
        path: "/apis/coordination.k8s.io/v1/namespaces/default/leases",
        query: new URLSearchParams(),
        headers: {},
        body: JSON.stringify({ metadata: { name: `${metadata.name}.seen`, annotations }, spec: {} })
      })
      assert.strictEqual(reply.status, 201, reply.body)
    })
  )

const begin = Effect.gen(function*() {
  yield* TestClock.setTime(1_800_000_000_000)
  return yield* fakeApi()
})

const long = Duration.seconds(60)

describe("a holder of this release", () => {
  it.effect("every earlier release sees each of the holder's writes as a renewal, and no other write", () =>
    Effect.gen(function*() {
      const api = yield* begin
      const [one, two] = [yield* processOn(api), yield* processOn(api)]
      const { handle } = yield* one.acquire("owner")
      const observed = Object.entries(versionByRelease).map(([oldVersion, versionOf]) => ({
        oldVersion,
        versionOf,
        versions: new Set([versionOf(only(api))])
      }))
      const isAlive = (what: string) => {
        for (const { oldVersion, versionOf, versions } of observed) {
          const version = versionOf(only(api))
          assert.isFalse(versions.has(version), `${oldVersion} does not see ${what}, and takes a live holder's lock`)
          versions.add(version)
        }
      }
      const isNothing = (what: string) => {
        for (const { oldVersion, versionOf, versions } of observed) {
          assert.isTrue(versions.has(versionOf(only(api))), `${oldVersion} takes ${what} for a sign of life`)
        }
      }
      for (const what of ["the first renewal", "the second renewal"]) {
        assert.strictEqual(yield* one.renewalOutcome("owner", handle), "Renewed")
        isAlive(what)
      }
      yield* one.acquire("owner")
      isAlive("a replay of its attempt")
      yield* two.release("stranger")
      isNothing("a note on a dead owner id")
      assert.strictEqual(yield* one.renewalOutcome("owner", handle), "Renewed")
      isAlive("a renewal on top of somebody's note")
      assert.strictEqual(yield* one.release("owner", handle, { closedFor: Duration.seconds(20) }), "Released")
      assert.strictEqual(only(api).spec.holderIdentity, closedBy("owner"))
      isAlive("the start of a cooldown")
      assert.strictEqual(yield* two.breakLock(closedBy("owner"), true), "Broken")
      yield* one.acquire("next")
      isAlive("the next grant")
      assert.strictEqual(yield* two.breakLock("next", false), "Draining")
      isNothing("a drain")
    }))

  it.effect("a released lock keeps no annotation that could be mistaken for the next holder's", () =>
    Effect.gen(function*() {
      const api = yield* begin
      const one = yield* processOn(api)
      const { handle } = yield* one.acquire("owner")
      yield* one.renewalOutcome("owner", handle)
      yield* one.release("owner", handle)
      assert.deepStrictEqual(Object.keys(notesOf(only(api))).sort(), ["effect-lock/key", "effect-lock/namespace"])
    }))
})

describe("a holder of the first release", () => {
  // It leaves the previous holder's mark on the object, and 0.2 reads only that mark.
  for (const before of ["a free lock", "a dead holder of a later release"]) {
    it.effect(`a holder of the first release that took ${before} keeps the lock by renewing`, () =>
      Effect.gen(function*() {
        const api = yield* begin
        const one = yield* processOn(api)
        const { handle } = yield* one.acquire("before")
        if (before === "a free lock") yield* one.release("before", handle)
        else yield* one.renewalOutcome("before", handle)
        first.take(api, "old")
        const watcher = yield* processOn(api)
        for (let round = 0; round < 8; round++) {
          yield* watcher.expectRefusal("other")
          yield* TestClock.adjust("6 seconds")
          yield* (yield* processOn(api)).expectRefusal(`look-${round}`)
          first.renew(api)
        }
        yield* watcher.expectRefusal("other")
        yield* TestClock.adjust(ttl)
        yield* watcher.acquire("other")
      }))
  }

  it.effect("this release ignores an observation by 0.2, which does not see the first release's renewals", () =>
    Effect.gen(function*() {
      for (const renewals of [0, 1, 7]) {
        const api = yield* begin
        const one = yield* processOn(api)
        yield* one.release("before", (yield* one.acquire("before")).handle)
        first.take(api, "old")
        for (let count = 0; count < renewals; count++) first.renew(api)
        yield* noteAsSecondRelease(api, long)
        yield* (yield* processOn(api)).expectRefusal("look")
      }
    }))
})

describe("the observation of a dead holder", () => {
  it.effect("this release accepts an observation by 0.2, whichever of the two the holder ran", () =>
    Effect.gen(function*() {
      for (const leftover of [undefined, "a mark of the holder before, which 0.2 leaves there"]) {
        const api = yield* begin
        const one = yield* processOn(api)
        const { handle } = yield* one.acquire("dead")
        yield* one.renewalOutcome("dead", handle)
        if (leftover !== undefined) {
          edit(api, ({ metadata }) => {
            metadata.annotations["effect-lock/renewals"] = "3f0c"
          })
        }
        yield* TestClock.adjust("5 seconds")
        yield* noteAsSecondRelease(api, long)
        yield* (yield* processOn(api)).acquire("next")
      }
    }))

  it.effect("this release stores the same observation as 0.2 would", () =>
    Effect.gen(function*() {
      const api = yield* begin
      const one = yield* processOn(api)
      const { handle } = yield* one.acquire("dead")
      yield* one.renewalOutcome("dead", handle)
      yield* TestClock.adjust("5 seconds")
      assert.strictEqual((yield* (yield* processOn(api)).tryAcquire("look"))._tag, "Held")
      assert.deepStrictEqual(
        observations(api).map((observation) => notesOf(observation)["effect-lock/seen"]),
        [versionByRelease["0.2"](only(api))]
      )
    }))
})
