import { afterEach, assert, beforeEach, describe, it, vi } from "@effect/vitest"
import { Effect, Logger } from "effect"
import { TestClock } from "effect/testing"
import { syncBuiltinESMExports } from "node:module"
import { logHolder, onTerminal } from "../../../src/cli/output/waitNotice.ts"
import * as Memory from "../../../src/layers/Memory.ts"
import * as Lock from "../../../src/Lock.ts"

const setTerminals = (isTerminal: (stream: number) => boolean): void => {
  vi.spyOn(process.getBuiltinModule("node:tty"), "isatty").mockImplementation(isTerminal)
  syncBuiltinESMExports()
}

/** Starts the notice for a held lock, and returns the lines that it logs. */
const startNotice = Effect.fnUntraced(function*(isOwn?: () => boolean) {
  const lines: Array<string> = []
  yield* Lock.withLock("k", { metadata: { job: "backup" } })
  yield* onTerminal(logHolder("k", isOwn)).pipe(
    Effect.provide(Logger.layer([Logger.make(({ message }) => void lines.push(String(message)))])),
    Effect.forkScoped({ startImmediately: true })
  )
  return lines
})

describe("the notice of a wait", () => {
  beforeEach(() => setTerminals((stream) => stream === 2))
  afterEach(() => {
    vi.restoreAllMocks()
    syncBuiltinESMExports()
  })

  it.effect("it names the holder once, after 2 seconds", () =>
    Effect.gen(function*() {
      const lines = yield* startNotice()
      yield* TestClock.adjust(1999)
      assert.isEmpty(lines)
      yield* TestClock.adjust(1)
      assert.match(lines[0]!, /^waiting for lock "k", which is held by .*job=backup/)
      yield* TestClock.adjust("20 seconds")
      assert.lengthOf(lines, 1)
    }).pipe(Effect.provide(Memory.layer())))

  it.effect("it is silent if standard error is not a terminal", () =>
    Effect.gen(function*() {
      setTerminals((stream) => stream !== 2)
      const lines = yield* startNotice()
      yield* TestClock.adjust("20 seconds")
      assert.isEmpty(lines)
    }).pipe(Effect.provide(Memory.layer())))

  it.effect("it does not name the caller's own grant", () =>
    Effect.gen(function*() {
      const lines = yield* startNotice(() => true)
      yield* TestClock.adjust("20 seconds")
      assert.isEmpty(lines)
    }).pipe(Effect.provide(Memory.layer())))
})
