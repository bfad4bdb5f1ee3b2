/**
 * The file backend on an imitation of Windows: this machine's disk, with the answers that Microsoft's documents and
 * libuv's source give for Windows.
 */
import { NodePath } from "@effect/platform-node"
import { assert, describe, it } from "@effect/vitest"
import { Effect, FileSystem, type PlatformError } from "effect"
import { existsSync, mkdirSync, renameSync } from "node:fs"
import * as File from "../../../src/layers/File.ts"
import {
  disk,
  failure,
  freshDirectory,
  intercepted,
  type Method,
  operations
} from "../../support/backends/diskLocks.ts"
import { granted, holderOf } from "../../support/backends/operations.ts"

const denied = failure("EPERM", "PermissionDenied")
const ttl = 600_000

/** The real path of a path on Windows. Only the drive `C:` exists, and it is the directory `drive`. */
const realPath = (drive: string, path: string): string =>
  (path.startsWith("C:") ? drive + path.slice(2) : `${drive}/absent/${path}`).replaceAll("\\", "/")

/** A machine's drive `C:`, and the paths of the files that were flushed, and of those that are open. */
interface Machine {
  readonly drive: string
  readonly flushed: Array<string>
  readonly opened: Set<string>
}

const windows = (real: FileSystem.FileSystem, { drive, flushed, opened }: Machine): FileSystem.FileSystem => {
  const at = (path: string) => realPath(drive, path)
  return FileSystem.makeNoop({
    link: (from, to) => real.link(at(from), at(to)),
    lstat: (path) => real.lstat(at(path)),
    makeDirectory: (path, options) => real.makeDirectory(at(path), options),
    readDirectory: (path) => real.readDirectory(at(path)),
    remove: (path, options) => real.remove(at(path), options),
    stat: (path) => real.stat(at(path)),
    utimes: (path, atime, mtime) => real.utimes(at(path), atime, mtime),
    writeFileString: (path, text, options) => real.writeFileString(at(path), text, options),
    rename: (from, to) =>
      Effect.suspend(() => existsSync(at(to)) ? Effect.fail(denied) : Effect.sync(() => renameSync(at(from), at(to)))),
    open: (path, options) =>
      Effect.gen(function*() {
        const file = yield* real.open(at(path), options)
        yield* Effect.acquireRelease(Effect.sync(() => opened.add(path)), () => Effect.sync(() => opened.delete(path)))
        const sync = options?.flag === "r" ? Effect.fail(denied) : Effect.sync(() => void flushed.push(path))
        return Object.create(file, { sync: { value: sync } }) as FileSystem.File
      })
  })
}

/** A fresh machine. `open` starts a process, whose calls `before` can precede or fail. */
const machine = Effect.gen(function*() {
  const drive = yield* freshDirectory
  mkdirSync(drive)
  const state: Machine = { drive, flushed: [], opened: new Set() }
  const fs = windows(yield* disk, state)
  const open = (options: Partial<File.Options> = {}, before: Parameters<typeof intercepted>[0] = () => undefined) =>
    File.make({ directory: "C:\\locks", ...options }).pipe(
      Effect.provideService(FileSystem.FileSystem, intercepted(before)(fs)),
      Effect.provide(NodePath.layerWin32),
      Effect.map(operations)
    )
  return { ...state, open }
})

describe("on Windows", () => {
  it.live("the loser of a race for a new key is told who holds it", () =>
    Effect.gen(function*() {
      const { open } = yield* machine
      const win = Effect.asVoid(Effect.orDie((yield* open()).tryAcquire("winner", { ttl })))
      const loser = yield* open({}, (method) => method === "rename" ? win : undefined)
      assert.strictEqual(holderOf(yield* loser.tryAcquire("loser")), "winner")
    }))

  it.live("a caller gets a lock whose directory is empty", () =>
    Effect.gen(function*() {
      const { drive, open } = yield* machine
      const { tryAcquire } = yield* open()
      mkdirSync(`${drive}/locks/n-/l-k`)
      granted(yield* tryAcquire("a"))
    }))

  it.live("a caller keeps the record that another puts into an empty directory just before its removal", () =>
    Effect.gen(function*() {
      const { drive, open } = yield* machine
      const win = Effect.asVoid(Effect.orDie((yield* open()).tryAcquire("winner", { ttl })))
      const loser = yield* open({}, (method, path) => method === "remove" && path.endsWith("l-k") ? win : undefined)
      mkdirSync(`${drive}/locks/n-/l-k`)
      assert.strictEqual(holderOf(yield* loser.tryAcquire("loser")), "winner")
    }))

  for (const step of ["link", "open", "readDirectory", "rename", "stat", "utimes"] satisfies ReadonlyArray<Method>) {
    it.live(`a passing EPERM of ${step} is retried, and a lasting one is Unauthorized`, () =>
      Effect.gen(function*() {
        let denials = 0
        const deny = (method: Method): Effect.Effect<void, PlatformError.PlatformError> | undefined =>
          method === step && denials-- > 0 ? Effect.fail(denied) : undefined
        const { release, renew, tryAcquire } = yield* (yield* machine).open({}, deny)
        const lockAs = Effect.fnUntraced(function*(ownerId: string) {
          const { handle } = granted(yield* tryAcquire(ownerId, { ttl }))
          return [(yield* renew(ownerId, handle, { ttl }))._tag, yield* release(ownerId, handle)]
        })
        denials = 2
        for (const ownerId of ["a", "b"]) assert.deepStrictEqual(yield* lockAs(ownerId), ["Renewed", "Released"])
        assert.isAtMost(denials, 0)
        denials = Infinity
        const error = yield* Effect.flip(Effect.andThen(lockAs("c"), tryAcquire("d", { key: "new" })))
        assert.strictEqual(error.reason._tag, "Unauthorized")
      }))
  }

  it.live("a durable grant flushes its record under its final name", () =>
    Effect.gen(function*() {
      const { flushed, open } = yield* machine
      const { release, tryAcquire } = yield* open({ durable: true })
      for (const ownerId of ["first", "second"]) {
        flushed.length = 0
        const { handle } = granted(yield* tryAcquire(ownerId, { ttl }))
        assert.include(flushed, `C:\\locks\\n-\\l-k\\g${handle.split(".")[0]}`)
        yield* release(ownerId, handle)
      }
    }))

  it.live("a record is closed before it is linked, so that no late close undoes its release", () =>
    Effect.gen(function*() {
      const { open, opened } = yield* machine
      const openAtLink: Array<number> = []
      const noteLink = (method: Method, path: string) =>
        void (method === "link" && path.includes("l-k") && openAtLink.push(opened.size))
      const { release, tryAcquire } = yield* open({}, noteLink)
      for (const ownerId of ["first", "second"]) {
        yield* release(ownerId, granted(yield* tryAcquire(ownerId, { ttl })).handle)
      }
      assert.deepStrictEqual(openAtLink, [0])
    }))

  it.live("the layer refuses a drive that does not exist", () =>
    Effect.gen(function*() {
      const error = yield* Effect.flip((yield* machine).open({ directory: "Z:\\app\\locks" }))
      assert.match(error.message, /Misconfigured: the drive Z:\\ does not exist/)
    }))
})
