/**
 * File backends on a directory of this machine's disk, and file systems that fail where a test wants them to.
 */
import { NodeServices } from "@effect/platform-node"
import { Clock, Duration, Effect, FileSystem, PlatformError } from "effect"
import { TestClock } from "effect/testing"
import * as File from "../../../src/layers/File.ts"
import type { LockOptions } from "../../../src/LockOptions.ts"
import { until } from "../until.ts"
import { operationsWith } from "./operations.ts"

export const budget = Duration.minutes(2)

export const operations = operationsWith({ ttl: "1 second", budget, willWait: true })

/** Virtual time starts at the present: the layer refuses a clock that differs from the file system's. */
export const present = Effect.suspend(() => TestClock.setTime(Date.now()))

export interface Options {
  readonly fs?: (real: FileSystem.FileSystem) => FileSystem.FileSystem
  readonly namespace?: string
  readonly durable?: boolean
  readonly blocking?: boolean
  readonly defaults?: LockOptions
}

/** The operations of a backend on `directory`. */
export const open = (
  directory: string,
  { blocking, defaults, durable, fs = (real) => real, namespace }: Options = {}
) =>
  Effect.gen(function*() {
    const real = yield* FileSystem.FileSystem
    const service = yield* Effect.provideService(
      File.make({ directory, namespace, durable, blocking, defaults }),
      FileSystem.FileSystem,
      fs(withUptime(real))
    )
    return operations(service)
  }).pipe(Effect.provide(NodeServices.layer))

// The machine's uptime is virtual too.
const withUptime = (real: FileSystem.FileSystem): FileSystem.FileSystem => ({
  ...real,
  readFileString: (path, encoding) =>
    path === "/proc/uptime"
      ? Clock.clockWith((clock) => Effect.succeed(`${Number(clock.monotonicTimeNanosUnsafe()) / 1e9} 0`))
      : real.readFileString(path, encoding)
})

/** A fresh directory's path, not made yet; it and its parent are removed when the test ends. */
export const freshDirectory = Effect.gen(function*() {
  const fs = yield* FileSystem.FileSystem
  return `${yield* fs.makeTempDirectoryScoped({ prefix: "effect-lock-" })}/locks`
}).pipe(Effect.provide(NodeServices.layer))

/** Sets the test clock to the present, and returns a fresh directory. */
export const start = Effect.andThen(present, freshDirectory)

/** The real file system. */
export const disk = Effect.provide(FileSystem.FileSystem, NodeServices.layer)

export const failure = (code: string, _tag: PlatformError.SystemErrorTag = "Unknown") =>
  PlatformError.systemError({ _tag, module: "FileSystem", method: "test", cause: { code } })

/** The entries of a directory once `accepts` is true of them. The backend does not wait for its removals. */
export const entriesWhen = (
  directory: string,
  accepts: (names: ReadonlyArray<string>) => boolean
): Effect.Effect<ReadonlyArray<string>, PlatformError.PlatformError> =>
  until(`the expected entries of ${directory}`, Effect.flatMap(disk, (fs) => fs.readDirectory(directory)), accepts)

/** The calls whose effects other processes can see. */
export type Method =
  | "readDirectory"
  | "stat"
  | "open"
  | "writeFileString"
  | "utimes"
  | "link"
  | "rename"
  | "remove"
  | "makeDirectory"
const methods: ReadonlyArray<Method> = [
  "readDirectory",
  "stat",
  "open",
  "writeFileString",
  "utimes",
  "link",
  "rename",
  "remove",
  "makeDirectory"
]

/** Runs the effect that `before` returns ahead of each call. With `undefined`, only the call runs. */
export const intercepted =
  (before: (method: Method, path: string) => Effect.Effect<void, PlatformError.PlatformError> | undefined) =>
  (real: FileSystem.FileSystem): FileSystem.FileSystem => {
    const fs: Record<string, unknown> = { ...real }
    for (const method of methods) {
      const call = real[method] as (
        ...args: ReadonlyArray<unknown>
      ) => Effect.Effect<unknown, PlatformError.PlatformError>
      fs[method] = (...args: ReadonlyArray<unknown>) =>
        Effect.suspend(() => {
          const path = String(method === "link" || method === "rename" ? args[1] : args[0])
          const instead = before(method, path)
          return instead === undefined ? call(...args) : Effect.andThen(instead, call(...args))
        })
    }
    return fs as unknown as FileSystem.FileSystem
  }

/** Fails every call that `matches`, until it is switched off. */
export const failing = (matches: (method: Method, path: string) => boolean, error: PlatformError.PlatformError) => {
  const state = { on: true, failed: 0 }
  const fs = intercepted((method, path) => {
    if (!state.on || !matches(method, path)) return undefined
    state.failed++
    return Effect.fail(error)
  })
  return { fs, state }
}
