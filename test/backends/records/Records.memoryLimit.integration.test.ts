/** More keys than a backend remembers. */
import { assert, it } from "@effect/vitest"
import { Duration, Effect, Option } from "effect"
import { tryAcquire } from "../../../src/backends/records/acquireAndRenew.ts"
import { release } from "../../../src/backends/records/release.ts"
import * as State from "../../../src/backends/records/state.ts"
import { recordsIn } from "../../../src/backends/records/textStore.ts"
import { MemoryRecords } from "../../support/backends/memoryRecords.ts"

const ttl = Duration.seconds(10)
const budget = Duration.seconds(3)

it.effect("the backend remembers a bounded number of keys and waiters", () =>
  Effect.gen(function*() {
    const locks = yield* State.make(recordsIn(new MemoryRecords().store()), "")
    for (let each = 0; each < State.maxRemembered + 10; each++) {
      const request = { key: `k${each}`, ownerId: `a${each}`, ttl, budget, metadata: {}, willWait: true }
      const grant = yield* tryAcquire(locks, request)
      assert(grant._tag === "Acquired")
      yield* tryAcquire(locks, { ...request, ownerId: `b${each}` })
      yield* release(locks, { ...request, handle: Option.some(grant.handle), unanswered: false })
    }
    assert.deepStrictEqual(
      [locks.lastUse.size, locks.refusedAtVersion.size],
      [State.maxRemembered, State.maxRemembered]
    )
  }))
