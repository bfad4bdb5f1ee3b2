/** The `logger` option may throw or reject. */
import { assert, it } from "@effect/vitest"
import { LockLost } from "effect-lock"
import * as Memory from "effect-lock/layers/Memory"
import { fromLayer } from "effect-lock/promises"
import { Doubles } from "effect-lock/testing"
import { setImmediate } from "node:timers/promises"
import { onTestFinished } from "vitest"
import { aborted, failure } from "./calls.ts"

const fail = (): never => {
  throw new Error("the log collector is unreachable")
}

it.for([["throws", fail], ["rejects", async () => fail()]] as const)(
  "a logger that %s causes no unhandled rejection",
  async ([, failToWrite]) => {
    const unhandled: Array<unknown> = []
    const note = (reason: unknown) => void unhandled.push(reason)
    process.on("unhandledRejection", note)
    onTestFinished(() => void process.off("unhandledRejection", note))
    const lines: Array<string> = []
    const write = (line: string) => {
      lines.push(line)
      return failToWrite()
    }
    const locks = fromLayer(Doubles.loseAfter(Memory.layer(), 0), { logger: { warn: write, error: write } })
    const call = locks.withLock("k", { ttl: 100, renewEvery: 10 }, ({ signal }) => aborted(signal))
    assert.instanceOf(await failure(call), LockLost)
    await locks.close()
    // Node reports an unhandled rejection before the next turn of its event loop.
    await setImmediate()
    assert.isNotEmpty(lines)
    assert.deepStrictEqual(unhandled, [])
  }
)
