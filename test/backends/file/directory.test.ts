import { NodeServices } from "@effect/platform-node"
import { assert, describe, it } from "@effect/vitest"
import { Duration, Effect, type FileSystem, Option } from "effect"
import { TestClock } from "effect/testing"
import { maxTemporaryAge } from "../../../src/backends/file/directory.ts"
import * as File from "../../../src/layers/File.ts"
import type { LockBackendError } from "../../../src/LockError.ts"
import {
  disk,
  entriesWhen,
  failing,
  failure,
  freshDirectory,
  open,
  type Options,
  present
} from "../../support/backends/diskLocks.ts"

const refused = (directory: string, options?: Options) =>
  Effect.map(Effect.flip(open(directory, options)), (error: LockBackendError) => {
    assert.strictEqual(error.operation, "build")
    return `${error.reason._tag}: ${error.reason.detail}`
  })

const permissions = (path: string) =>
  Effect.flatMap(disk, (fs) => Effect.map(fs.stat(path), ({ mode }) => (mode & 0o777).toString(8)))

/** A file system whose `stat` and `lstat` return changed results. */
const seeing = (change: (info: FileSystem.File.Info, path: string) => FileSystem.File.Info) => ({
  fs: (real: FileSystem.FileSystem): FileSystem.FileSystem => ({
    ...real,
    stat: (path) => Effect.map(real.stat(path), (info) => change(info, path)),
    lstat: (path) => Effect.map(real.lstat(path), (info) => change(info, path))
  })
})

describe("the lock directory", () => {
  it.live("the directory and everything in it are accessible only to their owner", () =>
    Effect.gen(function*() {
      const fs = yield* disk
      const directory = `${yield* freshDirectory}/deep/er`
      const { release, tryAcquire } = yield* open(directory, { namespace: "Acme" })
      const grant = yield* tryAcquire("a")
      assert(grant._tag === "Acquired")
      for (const path of ["", "/tmp", "/n-%41cme", "/n-%41cme/l-k"]) {
        assert.strictEqual(yield* permissions(directory + path), "700", path)
      }
      const [record] = yield* fs.readDirectory(`${directory}/n-%41cme/l-k`)
      assert.strictEqual(yield* permissions(`${directory}/n-%41cme/l-k/${record}`), "600")
      yield* release("a", grant.handle)
      assert.strictEqual((yield* tryAcquire("b"))._tag, "Acquired")
      assert.deepStrictEqual(yield* entriesWhen(`${directory}/tmp`, ({ length }) => length === 0), [])
    }))

  it.live("the layer refuses a symbolic link as the directory or inside it", () =>
    Effect.gen(function*() {
      const fs = yield* disk
      const directory = yield* freshDirectory
      yield* fs.makeDirectory(`${directory}-real`, { mode: 0o700 })
      yield* fs.symlink(`${directory}-real`, directory)
      assert.match(yield* refused(directory), /Misconfigured: .* is a symbolic link/)
      assert.match(yield* refused(`${directory}/`), /Misconfigured: .* is a symbolic link/)
      yield* fs.makeDirectory(`${directory}-else`)
      yield* fs.symlink(`${directory}-else`, `${directory}-real/n-`)
      assert.match(yield* refused(`${directory}-real`), /n- is a symbolic link/)
    }))

  it.live("the layer refuses a directory that other users can write to", () =>
    Effect.gen(function*() {
      const fs = yield* disk
      const directory = yield* freshDirectory
      yield* fs.makeDirectory(directory)
      for (const mode of [0o777, 0o770, 0o702]) {
        yield* fs.chmod(directory, mode)
        assert.match(yield* refused(directory), /can be written by others .*chmod 700/)
      }
      yield* fs.chmod(directory, 0o755)
      yield* open(directory)
      yield* fs.chmod(`${directory}/tmp`, 0o777)
      assert.match(yield* refused(directory), /tmp can be written by others/)
    }))

  it.live("the layer advises a subdirectory of a shared directory, and no chmod", () =>
    Effect.gen(function*() {
      const fs = yield* disk
      const directory = yield* freshDirectory
      yield* fs.makeDirectory(directory)
      const foreign = seeing((info, path) => path === directory ? { ...info, uid: Option.some(4711) } : info)
      for (const [mode, options] of [[0o1777, {}], [0o775, foreign]] as const) {
        yield* fs.chmod(directory, mode)
        const reason = yield* refused(directory, options)
        assert.include(reason, `use a subdirectory of it, such as ${directory}/my-app`)
        assert.notInclude(reason, "chmod")
        yield* open(`${directory}/my-app`, options)
      }
    }))

  it.live("the layer names a dangling link anywhere in the directory's path", () =>
    Effect.gen(function*() {
      const link = yield* freshDirectory
      yield* (yield* disk).symlink(`${link}-gone`, link)
      for (const directory of [link, `${link}/app`, `${link}/deep/er`]) {
        assert.include(
          yield* refused(directory),
          `Misconfigured: ${link} is a symbolic link to ${link}-gone, which does not exist`
        )
      }
    }))

  it.live("the layer says how to mend a whole tree that Kubernetes has made writable for an fsGroup", () =>
    Effect.gen(function*() {
      const fs = yield* disk
      const directory = yield* freshDirectory
      yield* Effect.scoped(open(directory))
      for (const path of ["/n-", "/tmp", ""]) {
        yield* fs.chmod(directory + path, 0o2770)
        const reason = yield* refused(directory)
        assert.include(reason, `chmod -R go-w ${directory} once`)
        assert.include(reason, "fsGroupChangePolicy: OnRootMismatch")
      }
      for (const mode of [0o1777, 0o2777]) {
        yield* fs.chmod(directory, mode)
        assert.notInclude(yield* refused(directory), "chmod -R")
      }
    }))

  it.live("the layer refuses a path that is a file, or a directory that it can't create", () =>
    Effect.gen(function*() {
      const fs = yield* disk
      const directory = yield* freshDirectory
      yield* fs.writeFileString(directory, "")
      assert.match(yield* refused(directory), /Misconfigured: .*is not a directory/)
      assert.match(yield* refused(`${directory}/in-it`), /Misconfigured: .*ENOTDIR/)
      const denied = failing((method) => method === "makeDirectory", failure("EACCES", "PermissionDenied"))
      assert.match(yield* refused(`${directory}-other`, denied), /Unauthorized: .*EACCES/)
    }))

  it.live("the layer refuses another user's directory, and leaves nothing in it", () =>
    Effect.gen(function*() {
      const fs = yield* disk
      const directory = yield* freshDirectory
      const foreign = (whose: string) =>
        seeing((info, path) => path === whose ? { ...info, uid: Option.some(4711) } : info)
      yield* fs.makeDirectory(directory, { mode: 0o700 })
      assert.match(yield* refused(directory, foreign(directory)), /belongs to user 4711.*run as that user\. Only if/)
      // Otherwise its owner, who may not write to what root creates, could never use it again.
      assert.deepStrictEqual(yield* entriesWhen(directory, ({ length }) => length === 0), [])
      yield* fs.makeDirectory(`${directory}/tmp`, { mode: 0o700 })
      assert.match(yield* refused(directory, foreign(`${directory}/tmp`)), /tmp belongs to user 4711/)
      assert.deepStrictEqual(yield* entriesWhen(directory, ({ length }) => length === 1), ["tmp"])
    }))

  it.live("the layer reports a read-only disk, however many directories are missing", () =>
    Effect.gen(function*() {
      const directory = yield* freshDirectory
      // As in Node: a recursive mkdir reports ENOENT instead of EROFS.
      const readOnly = (real: FileSystem.FileSystem): FileSystem.FileSystem => ({
        ...real,
        makeDirectory: (path, options) =>
          Effect.flatMap(real.exists(path.slice(0, path.lastIndexOf("/"))), (isThere) =>
            Effect.fail(
              options?.recursive === true || !isThere ? failure("ENOENT", "NotFound") : failure("EROFS")
            ))
      })
      for (const path of [directory, `${directory}/deep/er`]) {
        assert.match(yield* refused(path, { fs: readOnly }), /Misconfigured: .*EROFS: the file system is read-only/)
      }
    }))

  it.live("the layer refuses a directory without rights for its owner, and names the umask", () =>
    Effect.gen(function*() {
      const fs = yield* disk
      const directory = yield* freshDirectory
      const masked = seeing((info) => ({ ...info, mode: info.mode & ~0o200 }))
      assert.match(yield* refused(directory, masked), /Misconfigured: .*mode 500.*umask/)
      yield* fs.chmod(directory, 0o700)
      const files = seeing((info) => info.type === "File" ? { ...info, mode: info.mode & ~0o400 } : info)
      assert.match(yield* refused(directory, files), /Misconfigured: a new file .*mode 200.*umask/)
    }))

  it.live("the layer refuses a file system without permissions, and names a suitable one", () =>
    Effect.gen(function*() {
      const exFat = seeing((info) => ({ ...info, mode: 0o777 }))
      const reason = yield* refused(yield* freshDirectory, exFat)
      assert.match(reason, /Misconfigured: .*chmod has no effect.*ext4/)
      assert.notInclude(reason, "chmod 700")
    }))

  it.live("the layer refuses a missing path, an invalid namespace and other invalid options", () =>
    Effect.gen(function*() {
      assert.match(yield* refused(""), /Misconfigured: directory/)
      assert.match(yield* refused("a\0b"), /Misconfigured: directory/)
      // As plain JavaScript may pass them.
      const wrong: ReadonlyArray<readonly [unknown, RegExp]> = [
        [undefined, /directory is undefined; allowed: a path/],
        ["/locks", /options is "\/locks"; allowed: an object/],
        [{ directory: 1 }, /directory is 1; allowed: a path/],
        [{ directory: "/locks", namespace: 1 }, /namespace is 1/],
        [{ directory: "/locks", durable: "yes" }, /durable is "yes"; allowed: true or false/],
        [{ directory: "/locks", defaults: "30 seconds" }, /defaults is "30 seconds"; allowed: an object/],
        [{ directory: "/locks", defaults: null }, /defaults is null; allowed: an object/]
      ]
      for (const [options, message] of wrong) {
        const error = yield* Effect.flip(Effect.provide(File.make(options as File.Options), NodeServices.layer))
        assert.strictEqual(error.reason._tag, "Misconfigured")
        assert.match(error.reason.detail, message)
      }
      assert.match(yield* refused(yield* freshDirectory, { namespace: "a\nb" }), /Misconfigured: namespace/)
      assert.match(
        yield* refused(yield* freshDirectory, { defaults: { ttl: "10 seconds", renewEvery: "20 seconds" } }),
        /Misconfigured: the defaults: renewEvery/
      )
    }))
})

describe("the directory's file system", () => {
  it.effect("the layer refuses a file system whose time differs from Effect's clock by more than a minute", () =>
    Effect.gen(function*() {
      const directory = yield* freshDirectory
      assert.match(yield* refused(directory), /differs from Effect's clock by .*TestClock.setTime/)
      yield* present
      yield* TestClock.adjust("55 seconds")
      yield* open(directory)
      // Real time that passes brings a clock that is ahead closer, so the narrow case is a clock that is behind.
      for (const offset of [-65_000, 600_000]) {
        yield* TestClock.setTime(Date.now() + offset)
        assert.match(yield* refused(directory), /differs from Effect's clock/)
      }
    }))

  it.live("the layer refuses a file system without hard links, or whose links are not exclusive", () =>
    Effect.gen(function*() {
      const directory = yield* freshDirectory
      const none = failing((method) => method === "link", failure("EPERM", "PermissionDenied"))
      assert.match(yield* refused(directory, none), /Misconfigured: .*no hard links.*ext4/)
      const sloppy = (real: FileSystem.FileSystem) => ({ ...real, link: () => Effect.void })
      assert.match(yield* refused(directory, { fs: sloppy }), /lets a link replace/)
      assert.deepStrictEqual(yield* entriesWhen(`${directory}/tmp`, ({ length }) => length === 0), [])
    }))

  it.live("the granularity of mtimes sets ttlGranularity and minTtl", () =>
    Effect.gen(function*() {
      const directory = yield* freshDirectory
      for (const [grain, minTtl] of [[1, 100], [10, 100], [100, 400], [1000, 4000], [2000, 8000]] as const) {
        for (const round of [Math.floor, Math.ceil]) {
          const coarse = seeing((info) => ({
            ...info,
            mtime: Option.map(info.mtime, (mtime) => new Date(round(mtime.getTime() / grain) * grain))
          }))
          const { capabilities } = (yield* open(directory, coarse)).backend
          const measured = Duration.toMillis(capabilities.ttlGranularity)
          assert(measured >= grain && measured <= grain + 1, `${measured} of ${grain}`)
          assert.strictEqual(Duration.toMillis(capabilities.minTtl), Math.max(minTtl, 4 * measured))
        }
      }
    }))

  it.live("the layer refuses a file system that does not keep the mtimes that are set", () =>
    Effect.gen(function*() {
      const directory = yield* freshDirectory
      const ignoringUtimes = (real: FileSystem.FileSystem) => ({ ...real, utimes: () => Effect.void })
      assert.match(yield* refused(directory, { fs: ignoringUtimes }), /does not keep modification times/)
    }))
})

describe("temporary files", () => {
  it.live("the layer removes only old temporary files", () =>
    Effect.gen(function*() {
      const fs = yield* disk
      const directory = yield* freshDirectory
      yield* open(directory)
      const old = (Date.now() - maxTemporaryAge - 1000) / 1000
      const young = old + 60
      for (const [name, time] of [["old", old], ["young", young]] as const) {
        yield* fs.writeFileString(`${directory}/tmp/${name}`, "")
        yield* fs.utimes(`${directory}/tmp/${name}`, time, time)
        yield* fs.makeDirectory(`${directory}/tmp/${name}-directory`)
        yield* fs.writeFileString(`${directory}/tmp/${name}-directory/g1`, "")
        yield* fs.utimes(`${directory}/tmp/${name}-directory`, time, time)
      }
      yield* open(directory)
      const survivors = yield* entriesWhen(`${directory}/tmp`, ({ length }) => length <= 2)
      assert.deepStrictEqual(survivors.toSorted(), ["young", "young-directory"])
    }))

  // A process that opens the directory at the same time probes it with a file that has an arbitrary mtime.
  it.live("the layer keeps a temporary file that is in use, whatever its mtime", () =>
    Effect.gen(function*() {
      const fs = yield* disk
      const directory = yield* freshDirectory
      yield* open(directory)
      yield* fs.writeFileString(`${directory}/tmp/probe`, "")
      yield* fs.utimes(`${directory}/tmp/probe`, Date.now() / 1000, 0)
      yield* open(directory)
      assert.deepStrictEqual(yield* entriesWhen(`${directory}/tmp`, ({ length }) => length <= 1), ["probe"])
    }))
})
