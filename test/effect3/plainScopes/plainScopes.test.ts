import { Effect, Exit, Fiber, Logger } from "effect3"
import { expect, it, onTestFinished, vi } from "vitest"
import { LockLost, withLock } from "../../../effect3/src/index.ts"
import * as LateFailure from "../../../effect3/src/internal/lateFailure.ts"
import * as MemoryLock from "../../../effect3/src/layers/Memory.ts"
import { Doubles } from "../../../effect3/src/testing.ts"
import { checks } from "./checks.ts"

for (const [title, check] of checks) it(title, check)

it("the self-test passes on the newest Effect 3", () =>
  expect(LateFailure.canFailLate(Effect.runFork(Effect.void))).toBe(true))

const otherVersions: Record<string, readonly [method: string, replacement: (...args: Array<unknown>) => unknown]> = {
  "reads no messages while it runs": ["drainQueueWhileRunning", (_flags, current) => current],
  "skips the inserted frames": ["getNextFailCont", () => undefined]
}
for (const [index, [name, [method, replacement]]] of Object.entries(otherVersions).entries()) {
  it(`the self-test fails on an Effect that ${name}`, async () => {
    // A new instance of the module, which has not run its self-test yet.
    const path = `../../../effect3/src/internal/lateFailure.ts?${index}`
    const { canFailLate }: typeof LateFailure = await import(/* @vite-ignore */ path)
    const fiber = Effect.runFork(Effect.void)
    const spy = vi.spyOn(Object.getPrototypeOf(fiber), method).mockImplementation(replacement)
    onTestFinished(() => spy.mockRestore())
    expect(canFailLate(fiber)).toBe(false)
  })
}

it("on a fiber that the self-test does not cover, the forks stop, a warning says so, and the scope fails", async () => {
  const logs: Array<string> = []
  const work = Effect.gen(function*() {
    yield* Effect.withFiberRuntime((fiber) => Effect.succeed(Reflect.set(fiber, "constructor", Object)))
    yield* withLock("k")
    const forks = [yield* Effect.fork(Effect.never), yield* Effect.forkScoped(Effect.never)]
    yield* Doubles.loseNow("k")
    logs.push(`stopped: ${(yield* Fiber.awaitAll(forks)).map(Exit.isInterrupted)}`)
  })
  const error = await Effect.flip(Effect.scoped(work)).pipe(
    Effect.provide(MemoryLock.layer()),
    Effect.provide(Logger.replace(Logger.defaultLogger, Logger.map(Logger.stringLogger, (line) => logs.push(line)))),
    Effect.runPromise
  )
  expect(error).toBeInstanceOf(LockLost)
  expect(logs).toEqual([expect.stringMatching(/level=WARN.*goes on without the lock/), "stopped: true,true"])
})
