/** `npm run stress -- leaks` in small. */
import { assert, describe, it } from "@effect/vitest"
import { Effect } from "effect"
import { TestClock } from "effect/testing"
import { isInstalled } from "../../support/servers/ServerProcess.ts"
import { sized } from "../../support/size.ts"
import { manyLeases, outage } from "./load.ts"
import { measure } from "./measure.ts"
import { testbeds } from "./testbeds.ts"

// The whole of it counts single bytes. So few cycles tell what is counted, leases, keys, connections, to the last one; of
// the heap, in which code is still being compiled, only what keeps some kilobytes of each cycle.
const amounts = { cycles: 400, interrupted: 200, failed: 50, waiters: 200 }
const mostBytes = 1_200_000
const leases = sized({ whole: 10_000, sample: 3000 })
const waiters = sized({ whole: 5000, sample: 1000 })

describe("leaks", () => {
  for (const testbed of sized({
    whole: testbeds,
    sample: testbeds.filter(({ name }) => !/^((memory|sqlite)-parts|redlock|etcd|memcached)$/.test(name))
  })) {
    it.live.skipIf(testbed.program !== undefined && !isInstalled(testbed.program))(
      `${testbed.name}: cycles, interruptions, failures and a crowd leave everything as it was`,
      () =>
        Effect.gen(function*() {
          // A commit of etcd is a flush of the disk.
          const cycles = testbed.name === "etcd" ? 100 : amounts.cycles
          const { bytesPerCycle, callsPerAcquisition, left } = yield* measure(testbed, {
            ...amounts,
            cycles,
            allowed: mostBytes / cycles
          })
          assert.deepStrictEqual(left, [])
          assert.isAtMost(callsPerAcquisition, 6, "calls of the backend per acquisition")
          assert.isAtMost(bytesPerCycle * cycles, mostBytes, "bytes of heap")
        })
    )
  }

  it.effect(
    `${leases.toLocaleString("en")} leases are held, renewed, given back, and forgotten`,
    () =>
      Effect.gen(function*() {
        const tenSeconds = Effect.replicateEffect(TestClock.adjust("100 millis"), 100, { discard: true })
        const { bytesLeft, lost, renewalsPerSecond } = yield* manyLeases(leases, 10_000, tenSeconds)
        assert.isAbove(renewalsPerSecond, 0)
        assert.strictEqual(lost, 0)
        assert.isAtMost(bytesLeft, 200, "bytes left per lease")
      })
  )

  it.live.skipIf(!isInstalled("redis-server"))(
    `with the server gone, ${
      waiters.toLocaleString("en")
    } waiters ask a few times a second, and all are served when it is back`,
    () =>
      Effect.gen(function*() {
        const redis = testbeds.find(({ name }) => name === "redis")!
        const { bytesPerWaiter, callsPerSecond, failed } = yield* outage(redis, waiters, 1500)
        assert.isAtMost(callsPerSecond, 50)
        assert.strictEqual(failed, 0)
        assert.isAtMost(bytesPerWaiter, 200)
      })
  )
})
