/** Makes a real server's clock follow a `VirtualTime`. It takes a C compiler. */
import { Effect } from "effect"
import { execFileSync } from "node:child_process"
import { chmodSync, closeSync, mkdtempSync, openSync, rmSync, writeSync } from "node:fs"
import { tmpdir } from "node:os"
import * as path from "node:path"
import type { VirtualTime } from "./virtualTime.ts"

/** Returns the environment for the server, and a function that moves its clock and `time` ahead outside of a run. */
export const virtualClock = Effect.fnUntraced(function*(time: VirtualTime, { stopsMonotonic = false } = {}) {
  const folder = yield* Effect.acquireRelease(
    Effect.sync(() => mkdtempSync(path.join(tmpdir(), "effect-lock-clock-"))),
    (folder) => Effect.sync(() => rmSync(folder, { recursive: true, force: true }))
  )
  const [library, file] = [path.join(folder, "clock.so"), path.join(folder, "now")]
  const constants = [`-DCLOCK_FILE=${JSON.stringify(file)}`, `-DSTOPS_MONOTONIC=${Number(stopsMonotonic)}`]
  const source = path.join(import.meta.dirname, "virtualClock.c")
  execFileSync("cc", ["-shared", "-fPIC", "-O1", ...constants, "-o", library, source])
  // The server may run as another user.
  chmodSync(folder, 0o755)
  const opened = yield* Effect.acquireRelease(
    Effect.sync(() => openSync(file, "w+", 0o644)),
    (opened) => Effect.sync(() => closeSync(opened))
  )
  const publish = () => void writeSync(opened, BigInt64Array.of(BigInt(Math.round(time.wall() * 1000))), 0, 8, 0)
  publish()
  time.onAdvance.push(publish)
  const skip = (millis: number) =>
    Effect.sync(() => {
      time.now += millis
      publish()
    })
  return { environment: { LD_PRELOAD: library }, skip }
})
