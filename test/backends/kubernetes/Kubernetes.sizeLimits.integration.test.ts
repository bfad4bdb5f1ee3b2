/** Leases with very long annotations, and with more tombstones than fit. */
import { assert, describe, it } from "@effect/vitest"
import { Effect, Stream } from "effect"
import { TestClock } from "effect/testing"
import { only, put, twoProcesses } from "../../support/backends/kubernetesLocks.ts"

describe("large Leases", () => {
  it.effect("list returns every lock, however long their annotations are", () =>
    Effect.gen(function*() {
      const { api, one } = yield* twoProcesses
      const keys = Array.from({ length: 20 }, (_, index) => `k${String(index).padStart(2, "0")}`)
      for (const key of keys) yield* one.acquire(key, { key })
      for (const lease of api.leases) {
        lease.metadata.annotations["example.com/note"] = "\"".repeat(120_000)
        put(api, lease)
      }
      one.methods()
      const listed = yield* Stream.runCollect(one.backend.list!(""))
      assert.sameMembers(listed.map(({ key }) => key), keys)
      assert.isBelow(one.sent.length, 20)
    }))

  it.effect("an abandoned attempt leaves a tombstone that others respect, that expires, and at most 64 are kept", () =>
    Effect.gen(function*() {
      const { api, one, two } = yield* twoProcesses
      const notes = () => Object.keys(JSON.parse(only(api).metadata.annotations["effect-lock/dead"]))
      for (let index = 0; index < 100; index++) yield* one.release(`owner-${index}`)
      assert.lengthOf(notes(), 64)
      yield* two.expectRefusal("owner-99")
      yield* TestClock.adjust("3 minutes")
      yield* one.release("last")
      assert.deepStrictEqual(notes(), ["last"])
    }))
})
