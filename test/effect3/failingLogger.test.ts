/** A logger of Effect 3 that throws loses a line's error, or at worst the line, and nothing else. */
import { Effect, Layer, Logger, LogLevel, TestClock, TestContext } from "effect3"
import { expect, it } from "vitest"
import { Job, Leader } from "../../effect3/src/index.ts"
import * as MemoryLock from "../../effect3/src/layers/Memory.ts"

// At the level Debug, Effect 3 also logs that logging has failed.
it.for([["job", "Info"], ["job", "Debug"], ["leader", "Info"], ["leader", "Debug"]] as const)(
  "a logger that keeps throwing does not end a %s, at the level %s",
  async ([kind, level]) => {
    const seen = { isFull: true, dropped: 0, written: 0, runs: 0 }
    const logger = Logger.make(() => {
      if (!seen.isFull) return void seen.written++
      seen.dropped++
      throw new Error("ENOSPC")
    })
    const work = Effect.andThen(Effect.sync(() => seen.runs++), Effect.fail("a failed run"))
    const repeat = kind === "job"
      ? Job.layer(work, "k", Job.every("5 seconds"), { atMostFor: "1 minute" })
      : Leader.layer("k", () => work, { away: "5 seconds" })
    const logging = Layer.merge(
      Logger.replace(Logger.defaultLogger, logger),
      Logger.minimumLogLevel(LogLevel.fromLiteral(level))
    )
    const history = Effect.gen(function*() {
      yield* TestClock.adjust("11 seconds")
      Object.assign(seen, { isFull: false, runs: 0 })
      yield* TestClock.adjust("30 seconds")
    })
    await history.pipe(
      Effect.provide(repeat.pipe(Layer.provide(MemoryLock.layer()), Layer.provide(logging))),
      Effect.provide(TestContext.TestContext),
      Effect.runPromise
    )
    expect(Math.min(seen.dropped, seen.written, seen.runs), JSON.stringify(seen)).toBeGreaterThan(0)
  }
)

it.for(["job", "leader"])(
  "each failed run of a %s leaves one line, even if a JSON logger throws on its error",
  async (kind) => {
    const lines: Array<string> = []
    const logger = Logger.make(({ cause, logLevel, message }) => {
      if (logLevel === LogLevel.Error) lines.push(JSON.stringify({ message, cause }))
    })
    let runs = 0
    const work = Effect.suspend(() =>
      Effect.fail(++runs === 1 ? { account: 42n, password: "hunter2" } : { account: 42 })
    )
    const repeat = kind === "job"
      ? Job.layer(work, "k", Job.every("5 seconds"), { atMostFor: "1 minute" })
      : Leader.layer("k", () => work, { away: "5 seconds" })
    await TestClock.adjust("19 seconds").pipe(
      Effect.provide(
        repeat.pipe(Layer.provide(MemoryLock.layer()), Layer.provide(Logger.replace(Logger.defaultLogger, logger)))
      ),
      Effect.provide(TestContext.TestContext),
      Effect.runPromise
    )
    expect(lines).toHaveLength(runs)
    expect(lines[0]).toMatch(/failed.*the error is omitted/)
    expect(lines[0]).not.toContain("hunter2")
    expect(lines[1]).toContain(`"account":42`)
  }
)
