/** What a reader adds to the blocks of the manual that do nothing by themselves. */
import { strictEqual } from "node:assert"
import { type CodeBlock, isTest, isWhole } from "../../support/pages/CodeBlock.ts"

/** Each ending follows the one block that has its text, and replaces its line with `runMain`. */
const endings: Readonly<Record<string, string>> = {
  // With a free lock, a lock that is taken, and a server that is down.
  "handled.pipe(Effect.provide(locks)": `
    import { Fiber, Layer, Logger } from "effect"
    import * as MemoryLock from "effect-lock/layers/Memory"
    import { Doubles, FaultyBackend } from "effect-lock/testing"
    import { TestClock } from "effect/testing"
    import type { LockBackend } from "effect-lock"

    const down = Layer.tap(FaultyBackend.layer(MemoryLock.layer()), (context) =>
      Effect.provide(FaultyBackend.FaultyBackend.use(({ inject }) => inject({ _tag: "Outage" })), context))
    const infos = Logger.layer([Logger.make(({ logLevel, message }) =>
      logLevel === "Info" && console.log(String(message)))])
    const show = (self: Effect.Effect<void, { _tag: string }, LockBackend>, layer: Layer.Layer<LockBackend>) =>
      Effect.gen(function*() {
        const fiber = yield* Effect.forkChild(Effect.match(self, { onSuccess: () => "done", onFailure: (e) => e._tag }))
        yield* TestClock.adjust("1 minute")
        console.log(yield* Fiber.join(fiber))
      }).pipe(Effect.provide(layer), Effect.provide([infos, TestClock.layer()]), Effect.runPromise)

    await show(handled, MemoryLock.layer())
    // prints: done
    await show(handled, Doubles.alwaysContended()) // prints: the lock is held
    // prints: done
    await show(handled, down) // prints: the server failed
    // prints: LockBackendError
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
    const code = found[0]!.code.replace(/^.*\brunMain\b.*$/m, "") + ending
    return blocks.map((block) => block === found[0] ? { ...block, info: "ts", code } : block)
  }, blocks)

/** The laws need vitest, so their block only compiles. examples.integration.test.ts makes the same two calls. */
export const isRun = (block: CodeBlock): boolean =>
  !isWhole(block) && !isTest(block) && !block.code.includes("await testLaws(")
