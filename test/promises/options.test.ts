/** The `defaults` and the `logger` of the locks. */
import { afterEach, assert, beforeEach, it } from "@effect/vitest"
import { Context, Effect, Layer } from "effect"
import * as Memory from "effect-lock/layers/Memory"
import { acquire, fromLayer, inspect } from "effect-lock/promises"
import { FaultyBackend } from "effect-lock/testing"
import { AsyncLocalStorage } from "node:async_hooks"
import { vi } from "vitest"
import { aborted, linesAndLogger, watched } from "./calls.ts"

beforeEach(() => void vi.useFakeTimers())
afterEach(() => void vi.useRealTimers())

const logging = Layer.tap(Memory.layer(), () => Effect.andThen(Effect.logInfo("news"), Effect.logWarning("trouble")))

it("the defaults of fromLayer override the layer's, and a call overrides both", async () => {
  const layer = Memory.layer({ defaults: { ttl: "1 minute", metadata: { team: "books" } } })
  const locks = fromLayer(layer, { defaults: { ttl: "2m" } })
  const [byDefault] = await locks.withLock("k", () => inspect(locks, "k"))
  const [byCall] = await locks.withLock("k", { ttl: "3m" }, () => inspect(locks, "k"))
  assert.deepStrictEqual([byDefault?.remainingMillis, byCall?.remainingMillis], [120_000, 180_000])
  assert.include(byDefault?.metadata, { team: "books" })
  assert.throws(() => fromLayer(layer, { defaults: { timeout: 1 } as never }), /timeout/)
  await locks.close()
})

it("a logger may have log instead of info, and methods that need their this", async () => {
  const logger = {
    lines: [] as Array<string>,
    log(line: string) {
      this.lines.push(`log: ${line}`)
    },
    warn(line: string) {
      this.lines.push(`warn: ${line}`)
    },
    error() {}
  }
  const locks = fromLayer(logging, { logger })
  await locks.withLock("k", () => {}).finally(locks.close)
  assert.deepStrictEqual(logger.lines, ["log: effect-lock: news", "warn: effect-lock: trouble"])
})

it("the logger runs outside the first caller's request, and the work inside", async () => {
  const request = new AsyncLocalStorage<string>()
  const observed: Array<string | undefined> = []
  const record = () => void observed.push(request.getStore())
  const locks = fromLayer(logging, { logger: { warn: record, error: record } })
  await request.run("first", () => locks.withLock("k", record)).finally(locks.close)
  assert.deepStrictEqual(observed, [undefined, "first"])
})

it("a line about a call reaches the logger in that call's request, whoever has started the shared timer", async () => {
  const request = new AsyncLocalStorage<string>()
  const observed: Array<string> = []
  const record = (line: string) => void observed.push(`${request.getStore()} ${/lock "(\w+)"/.exec(line)?.[1]}`)
  const locks = fromLayer(Memory.layer(), { logger: { warn: record, error: record } })
  for (const [id, maxHold] of [["a", "20s"], ["b", "5s"], ["c", "10s"]] as const) {
    request.run(id, () => watched(locks.withLock(id, { maxHold }, ({ signal }) => aborted(signal))))
    await vi.advanceTimersByTimeAsync(100)
  }
  await vi.advanceTimersByTimeAsync(30_000)
  await locks.close()
  assert.deepStrictEqual(observed, ["b b", "c c", "a a"])
})

it("close does not blame work that has ended for a slow release", async () => {
  const { lines, logger } = linesAndLogger()
  let delay = Effect.void
  const layer = Layer.tap(FaultyBackend.layer(Memory.layer()), (context) =>
    Effect.sync(() => {
      delay = Effect.orDie(
        Effect.asVoid(Context.get(context, FaultyBackend.FaultyBackend).inject({ _tag: "Delay", by: "8 seconds" }))
      )
    }))
  const locks = fromLayer(layer, { logger, defaults: { ttl: "5m", operationTimeout: "10s" } })
  const lock = await acquire(locks, "k")
  await Effect.runPromise(delay)
  const start = Date.now()
  const closedAfter = Promise.all([locks.close(), lock.release()]).then(() => Date.now() - start)
  await vi.advanceTimersByTimeAsync(20_000)
  assert.strictEqual(await closedAfter, 8000)
  assert.notInclude(lines.join(), "still waits for the work")
})
