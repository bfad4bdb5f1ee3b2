/** The wall clock of a server, which a test sets while the server runs. It takes a C compiler. */
import { Effect, type Scope } from "effect"
import { execFileSync } from "node:child_process"
import { chmodSync, closeSync, existsSync, mkdtempSync, openSync, rmSync, writeSync } from "node:fs"
import { tmpdir } from "node:os"
import * as path from "node:path"

export interface ServerClock {
  /** What the server is started with. */
  readonly environment: Readonly<Record<string, string>>
  /** Sets the clock by so many milliseconds. */
  readonly step: (millis: number) => Effect.Effect<void>
}

export const serverClock: Effect.Effect<ServerClock, never, Scope.Scope> = Effect.map(
  Effect.acquireRelease(
    Effect.sync(() => mkdtempSync(path.join(tmpdir(), "effect-lock-clock-"))),
    (folder) => Effect.sync(() => rmSync(folder, { recursive: true, force: true }))
  ),
  (folder) => {
    const library = path.join(folder, "skew.so")
    const file = path.join(folder, "skew")
    execFileSync("cc", ["-shared", "-fPIC", "-O1", "-o", library, path.join(import.meta.dirname, "skew.c"), "-ldl"])
    // The server may run as another user.
    chmodSync(folder, 0o755)
    let skew = 0
    const step = (millis: number) => {
      skew += millis
      const bytes = Buffer.alloc(8)
      bytes.writeBigInt64LE(BigInt(skew))
      // In place: the server has the file mapped.
      const opened = openSync(file, existsSync(file) ? "r+" : "w")
      writeSync(opened, bytes, 0, 8, 0)
      closeSync(opened)
    }
    step(0)
    return {
      environment: { LD_PRELOAD: library, SKEW_FILE: file },
      step: (millis) => Effect.sync(() => step(millis))
    }
  }
)
