/** What a reader adds to the blocks of the manual that do nothing by themselves. */
import { strictEqual } from "node:assert"
import { type CodeBlock, isWhole } from "./CodeBlock.ts"

/** Each ending follows the one block that has its text. */
const endings: Readonly<Record<string, string>> = {
  // Two machines start just after the first day's tick. Each line is the time at which a report is written.
  "const catchUp =": `
    import * as MemoryLock from "effect-lock/layers/Memory"
    import { TestClock } from "effect/testing"

    await Effect.gen(function*() {
      const clock = yield* Effect.clockWith(Effect.succeed)
      const set = reports.set.bind(reports)
      reports.set = (day, report) => {
        console.log(new Date(clock.currentTimeMillisUnsafe()).toISOString())
        return set(day, report)
      }
      yield* TestClock.setTime(Date.parse("2026-11-21T02:01Z"))
      yield* Effect.replicateEffect(Effect.forkChild(catchUp), 2)
      yield* TestClock.adjust("26 hours")
    }).pipe(Effect.provide([MemoryLock.layer(), TestClock.layer()]), Effect.runPromise)
    // prints: 2026-11-21T02:10:00.000Z
    // prints: 2026-11-22T02:00:00.000Z
  `,
  "await testLaws(\"four operations\"": `
    import { store } from "../../examples/custom-backend/twoFunctions.ts"
    import { make } from "../../examples/custom-backend/KeyValueLock.ts"
    import { make as connect } from "../../examples/custom-backend/KeyValueStore.ts"
  `
}

export const completed = (blocks: ReadonlyArray<CodeBlock>): ReadonlyArray<CodeBlock> =>
  Object.entries(endings).reduce((blocks, [text, ending]) => {
    const found = blocks.filter(({ code }) => code.includes(text))
    strictEqual(found.length, 1, `blocks with ${text}`)
    return blocks.map((block) => block === found[0] ? { ...block, info: "ts", code: block.code + ending } : block)
  }, blocks)

/** The laws need vitest, so their block only compiles. examples.integration.test.ts makes the same two calls. */
export const isRun = (block: CodeBlock): boolean => !isWhole(block) && !block.code.includes("await testLaws(")
