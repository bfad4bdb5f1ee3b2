import { assert, it } from "@effect/vitest"
import { setImmediate } from "node:timers/promises"
import { looping } from "../../bench/harness/Contestant.ts"
import { warmUp } from "../../bench/harness/warmUp.ts"

const contestant = (callers: number, request: () => Promise<unknown>) => {
  const acquired: Array<string> = []
  const loop = looping(async (key) => {
    await request()
    acquired.push(key)
    return async () => {}
  })
  const keys = Array.from({ length: callers }, (_, index) => `key ${index}`)
  return { acquired, keys, session: { loop, close: async () => {} } }
}

it.each([0, 7, 1003])("the benchmark warms up a fast and a slow contestant with exactly %i locks", async (locks) => {
  const all = [contestant(1, async () => {}), contestant(10, () => setImmediate())]
  await warmUp(all, locks)
  assert.deepStrictEqual(all.map(({ acquired }) => acquired.length), [locks, locks])
})

it("a fast contestant does not finish its warm-up long before a slow one", async () => {
  const slow = contestant(1, () => setImmediate())
  const progressOfSlow: Array<number> = []
  await warmUp([contestant(1, async () => progressOfSlow.push(slow.acquired.length)), slow], 1000)
  assert.isAtLeast(progressOfSlow.at(-1)!, 900)
})
