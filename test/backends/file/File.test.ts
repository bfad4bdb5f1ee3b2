import { NodeServices } from "@effect/platform-node"
import { assert, describe, it } from "@effect/vitest"
import {
  Config,
  ConfigProvider,
  Deferred,
  Duration,
  Effect,
  Exit,
  Fiber,
  FileSystem,
  Option,
  Scope,
  Stream
} from "effect"
import { LockBackend, withLock } from "effect-lock"
import { TestClock } from "effect/testing"
import { createHash } from "node:crypto"
import { readdirSync, readlinkSync } from "node:fs"
import type { FileRecord } from "../../../src/backends/file/record.ts"
import * as File from "../../../src/layers/File.ts"
import type { LockBackendError } from "../../../src/LockError.ts"
import {
  budget,
  disk,
  entriesWhen,
  failing,
  failure,
  freshDirectory,
  intercepted,
  open,
  present,
  start
} from "../../support/backends/diskLocks.ts"
import { granted, holderOf, tokenOf } from "../../support/backends/operations.ts"
import { immediately } from "../../support/immediately.ts"

const hour = 3_600_000
const patient = { ttl: "10 minutes", operationTimeout: "2 minutes" } as const

/** The paths of the files that this process has open. */
const openFiles = (): ReadonlyArray<string> =>
  readdirSync("/proc/self/fd").map((fd) => {
    try {
      return readlinkSync(`/proc/self/fd/${fd}`)
    } catch {
      return "closed meanwhile"
    }
  })

/** The record of the current grant of `k`, with functions that change it directly on disk. */
const currentRecord = (directory: string) =>
  Effect.gen(function*() {
    const fs = yield* disk
    const lock = `${directory}/n-/l-k`
    const [name] = (yield* fs.readDirectory(lock)).filter((name) => name.startsWith("g")).sort().reverse()
    const path = `${lock}/${name}`
    const mtime = Effect.map(fs.stat(path), (info) => Option.getOrThrow(info.mtime).getTime())
    return {
      path,
      mtime,
      touch: (millis: number) => fs.utimes(path, millis / 1000, millis / 1000),
      /** Other content, the same mtime. */
      rewrite: (text: string) =>
        Effect.flatMap(
          mtime,
          (millis) => Effect.andThen(fs.writeFileString(path, text), fs.utimes(path, millis / 1000, millis / 1000))
        ),
      record: Effect.map(fs.readFileString(path), (text): FileRecord => JSON.parse(text))
    }
  })

/** The stored observations of the lock `k`, each with a function that sets its age in milliseconds. */
const observations = (directory: string) =>
  Effect.gen(function*() {
    const fs = yield* disk
    const lock = `${directory}/n-/l-k`
    const names = (yield* fs.readDirectory(lock)).filter((name) => name.startsWith("s"))
    return names.map((name) => {
      const path = `${lock}/${name}`
      const mtime = Effect.map(fs.stat(path), (info) => Option.getOrThrow(info.mtime).getTime())
      return {
        path,
        mtime,
        age: (by: number) => Effect.suspend(() => fs.utimes(path, (Date.now() - by) / 1000, (Date.now() - by) / 1000))
      }
    })
  })

const change = (directory: string, by: Partial<Record<keyof FileRecord, unknown>>) =>
  Effect.gen(function*() {
    const { record, rewrite } = yield* currentRecord(directory)
    yield* rewrite(JSON.stringify({ ...yield* record, ...by }))
  })

describe("an expiring lease", () => {
  it.effect("a caller takes over one ttl after the last renewal, and gets a larger token", () =>
    Effect.gen(function*() {
      const { renew, tryAcquire } = yield* open(yield* start)
      const first = granted(yield* tryAcquire("a"))
      yield* TestClock.adjust(600)
      assert.strictEqual((yield* renew("a", first.handle))._tag, "Renewed")
      yield* TestClock.adjust(999)
      const refusal = yield* tryAcquire("b")
      assert.strictEqual(holderOf(refusal), "a")
      assert(refusal._tag === "Held")
      assert.deepStrictEqual(refusal.retryAfter, Option.some(Duration.millis(1)))
      yield* TestClock.adjust(1)
      const second = granted(yield* tryAcquire("b"))
      assert.isAbove(Number(tokenOf(second)), Number(tokenOf(first)))
      assert.deepStrictEqual(yield* renew("a", first.handle), { _tag: "Lost", reason: "Taken" })
    }))

  const unchanged: ReadonlyArray<readonly [string, (directory: string) => Effect.Effect<void, unknown>]> = [
    [
      "was renewed in the future",
      (directory) =>
        Effect.flatMap(currentRecord(directory), ({ mtime, touch }) => Effect.flatMap(mtime, (at) => touch(at + hour)))
    ],
    ["was made before the last boot", (directory) => change(directory, { bootId: "another" })],
    ["has no boot id", (directory) => change(directory, { bootId: "" })]
  ]
  for (const [name, make] of unchanged) {
    it.effect(`a lease that ${name} is taken over only after it was observed for its ttl and a margin`, () =>
      Effect.gen(function*() {
        const directory = yield* start
        const { tryAcquire } = yield* open(directory)
        const [patient, late] = [yield* open(directory), yield* open(directory)]
        // A stored observation ages on the real clock, so the ttl is long.
        yield* tryAcquire("a", { ttl: 200_000 })
        yield* make(directory)
        yield* TestClock.adjust(1_000_000)
        assert.strictEqual(holderOf(yield* patient.tryAcquire("b")), "a")
        yield* TestClock.adjust(210_000)
        assert.strictEqual(holderOf(yield* patient.tryAcquire("b")), "a")
        // A process that reads the lease for the first time must observe it for as long.
        assert.strictEqual(holderOf(yield* late.tryAcquire("c")), "a")
        // The test clock rounds by some nanoseconds.
        yield* TestClock.adjust(1.01)
        assert.strictEqual(holderOf(yield* late.tryAcquire("c")), "a")
        yield* patient.acquire("b")
      }))
  }

  for (const bootId of ["another", ""]) {
    it.effect(`a process that tries once takes over by an earlier process's observation (boot id "${bootId}")`, () =>
      Effect.gen(function*() {
        const directory = yield* start
        // The observation ages on the real clock, so the ttl is long.
        yield* (yield* open(directory)).tryAcquire("a", { ttl: 40_000 })
        yield* change(directory, { bootId })
        const tryOnce = (ownerId: string) => Effect.flatMap(open(directory), ({ tryAcquire }) => tryAcquire(ownerId))
        assert.strictEqual(holderOf(yield* tryOnce("b")), "a")
        const stored = yield* observations(directory)
        assert.lengthOf(stored, 1)
        // As if a ttl and the margin had passed: a test can't move the file system's clock.
        yield* TestClock.adjust(45_000)
        yield* stored[0]!.age(22_000)
        assert.strictEqual(holderOf(yield* tryOnce("c")), "a")
        yield* stored[0]!.age(42_001)
        const fourth = yield* open(directory)
        const { handle } = yield* fourth.acquire("d")
        yield* entriesWhen(`${directory}/n-/l-k`, ({ length }) => length === 1)
        assert.deepStrictEqual(yield* observations(directory), [])
        assert.strictEqual(yield* fourth.release("d", handle), "Released")
      }))
  }

  it.effect("a clock that is set forward between two attempts within one boot causes no takeover", () =>
    Effect.gen(function*() {
      const directory = yield* start
      yield* (yield* open(directory)).tryAcquire("a")
      yield* change(directory, { bootId: "another" })
      const tryOnce = (ownerId: string) => Effect.flatMap(open(directory), ({ tryAcquire }) => tryAcquire(ownerId))
      yield* tryOnce("b")
      yield* (yield* observations(directory))[0]!.age(hour)
      // The machine's uptime, which is virtual here, has not moved.
      assert.strictEqual(holderOf(yield* tryOnce("c")), "a")
    }))

  it.effect("a renewal invalidates and removes the earlier observation", () =>
    Effect.gen(function*() {
      const directory = yield* start
      const holder = yield* open(directory)
      const { handle } = yield* holder.acquire("a")
      yield* change(directory, { bootId: "another" })
      const tryOnce = (ownerId: string) => Effect.flatMap(open(directory), ({ tryAcquire }) => tryAcquire(ownerId))
      yield* tryOnce("b")
      yield* (yield* observations(directory))[0]!.age(hour)
      yield* TestClock.adjust(500)
      assert.strictEqual((yield* holder.renew("a", handle))._tag, "Renewed")
      assert.strictEqual(holderOf(yield* tryOnce("c")), "a")
      yield* entriesWhen(`${directory}/n-/l-k`, ({ length }) => length === 2)
      assert.lengthOf(yield* observations(directory), 1)
      yield* TestClock.adjust(300)
      assert.strictEqual((yield* holder.renew("a", handle))._tag, "Renewed")
      yield* entriesWhen(`${directory}/n-/l-k`, ({ length }) => length === 1)
      assert.lengthOf(yield* observations(directory), 0)
    }))

  it.effect("an observation that is unreadable or in the future starts again", () =>
    Effect.gen(function*() {
      const directory = yield* start
      const fs = yield* disk
      yield* (yield* open(directory)).tryAcquire("a")
      yield* change(directory, { bootId: "" })
      const tryOnce = (ownerId: string) => Effect.flatMap(open(directory), ({ tryAcquire }) => tryAcquire(ownerId))
      yield* tryOnce("b")
      const [stored] = yield* observations(directory)
      yield* stored!.age(-hour)
      assert.strictEqual(holderOf(yield* tryOnce("c")), "a")
      assert.isBelow((yield* stored!.mtime) - Date.now(), hour / 2)
      yield* fs.writeFileString(stored!.path, "")
      yield* stored!.age(hour)
      assert.strictEqual(holderOf(yield* tryOnce("d")), "a")
      assert.include(yield* fs.readFileString(stored!.path), "millis")
      yield* stored!.age(hour)
      yield* TestClock.adjust(2000)
      granted(yield* tryOnce("e"))
    }))

  it.effect("a process that may not store its observation keeps it in memory, and takes over", () =>
    Effect.gen(function*() {
      const directory = yield* start
      yield* (yield* open(directory)).tryAcquire("a")
      yield* change(directory, { bootId: "another" })
      const denied = failing(
        (method, path) => method === "writeFileString" && path.includes("/tmp/"),
        failure("EACCES", "PermissionDenied")
      )
      denied.state.on = false
      const { tryAcquire } = yield* open(directory, denied)
      denied.state.on = true
      assert.strictEqual(holderOf(yield* tryAcquire("b")), "a")
      assert.isAbove(denied.state.failed, 0)
      yield* TestClock.adjust(1051)
      granted(yield* tryAcquire("b"))
    }))

  it.effect("inspect and list store no observation", () =>
    Effect.gen(function*() {
      const directory = yield* start
      const { inspect, backend: service, tryAcquire } = yield* open(directory)
      yield* tryAcquire("a")
      yield* change(directory, { bootId: "another" })
      yield* inspect()
      yield* Stream.runDrain(service.list!(""))
      assert.deepStrictEqual(yield* observations(directory), [])
      // The next attempt still stores one.
      yield* TestClock.adjust(500)
      yield* tryAcquire("b")
      assert.lengthOf(yield* observations(directory), 1)
    }))

  it.effect("a renewal always moves the mtime, also if the clock shows the time of the last renewal", () =>
    Effect.gen(function*() {
      const directory = yield* start
      const { renew, tryAcquire } = yield* open(directory)
      const { handle } = granted(yield* tryAcquire("a"))
      const { mtime } = yield* currentRecord(directory)
      for (let before = yield* mtime, round = 0; round < 3; round++) {
        assert.strictEqual((yield* renew("a", handle))._tag, "Renewed")
        const after = yield* mtime
        assert.isAbove(after, before)
        before = after
      }
    }))

  it.effect("a lease that is renewed is not taken over by observation", () =>
    Effect.gen(function*() {
      const directory = yield* start
      const { tryAcquire } = yield* open(directory)
      yield* tryAcquire("a")
      yield* change(directory, { bootId: "another" })
      const { mtime, touch } = yield* currentRecord(directory)
      for (let round = 0; round < 5; round++) {
        yield* touch((yield* mtime) + 900)
        assert.strictEqual(holderOf(yield* tryAcquire("b")), "a")
        yield* TestClock.adjust(900)
      }
    }))
})

describe("a process that tries once, long after the last renewal", () => {
  const day = 24 * hour
  const noProc = (real: FileSystem.FileSystem): FileSystem.FileSystem => ({
    ...real,
    readFileString: (path, encoding) =>
      path.startsWith("/proc/") ? Effect.fail(failure("ENOENT", "NotFound")) : real.readFileString(path, encoding)
  })

  interface History {
    readonly record: Partial<FileRecord>
    /** How old the holder's clock makes the last renewal, and how far the caller's clock jumps forward. */
    readonly ago?: number
    readonly jump?: number
    readonly fs?: typeof noProc
  }

  const after = ({ ago = 0, fs = (real) => real, jump = 0, record }: History) =>
    Effect.gen(function*() {
      const directory = yield* start
      yield* (yield* open(directory)).tryAcquire("a", { ttl: 600_000 })
      yield* change(directory, record)
      const { mtime, touch } = yield* currentRecord(directory)
      yield* touch((yield* mtime) - ago)
      const { inspect, tryAcquire } = yield* open(directory, { fs })
      yield* TestClock.adjust(jump)
      return [(yield* inspect()).length, (yield* tryAcquire("b"))._tag]
    })

  const rebooted = { bootId: "another" }

  it.effect("it is shown no holder and gets the lock if the lease ended an hour ago, before a reboot", () =>
    Effect.gen(function*() {
      for (const ago of [hour + 601_000, day]) {
        assert.deepStrictEqual(yield* after({ record: rebooted, ago }), [0, "Acquired"])
      }
    }))

  const stillHeld: Readonly<Record<string, History>> = {
    "the lease ended less than an hour ago": { record: rebooted, ago: hour + 599_000 },
    "the ttl is two days, and one has passed": { record: { ...rebooted, ttl: 2 * day }, ago: day },
    "a cooldown of two days began before the reboot": {
      record: { ...rebooted, ownerId: "closed:a", ttl: 2 * day },
      ago: day
    },
    "the holder shares the directory from a machine whose clock is behind": {
      record: { ...rebooted, host: "another" },
      ago: day
    },
    "the holder is in a container with a boot id and a name of its own, and the caller's clock jumps": {
      record: { ...rebooted, host: "3f2a9c1d", pidNs: "pid:[1] time:[1]" },
      jump: day
    },
    "the holder has no /proc": { record: { bootId: "", startTime: "" }, ago: day },
    "the caller has no /proc": { record: rebooted, ago: day, fs: noProc },
    "neither has /proc, and the clock jumps": { record: { bootId: "", host: "", startTime: "" }, jump: day, fs: noProc }
  }
  for (const [name, history] of Object.entries(stillHeld)) {
    it.effect(`it is shown the holder and refused if ${name}`, () =>
      Effect.map(after(history), (found) => assert.deepStrictEqual(found, [1, "Held"])))
  }
})

describe("the holder's process", () => {
  it.effect("a dead process's lease is taken over long before its ttl", () =>
    Effect.gen(function*() {
      const directory = yield* start
      const { inspect, tryAcquire } = yield* open(directory)
      yield* tryAcquire("a", { ttl: 24 * hour })
      assert.strictEqual(holderOf(yield* tryAcquire("b")), "a")
      yield* change(directory, { startTime: "1" })
      assert.deepStrictEqual(yield* inspect(), [])
      granted(yield* tryAcquire("b"))
    }))

  for (const by of [{ bootId: "another" }, { host: "another" }, { pidNs: "another" }, { startTime: "" }]) {
    it.effect(`a process that can't be compared (${Object.keys(by)}) is not treated as dead`, () =>
      Effect.gen(function*() {
        const directory = yield* start
        const { tryAcquire } = yield* open(directory)
        yield* tryAcquire("a", { ttl: hour })
        yield* change(directory, { startTime: "1", ...by })
        assert.strictEqual(holderOf(yield* tryAcquire("b")), "a")
      }))
  }

  it.effect("a lease stays held until it expires if a caller died during its takeover", () =>
    Effect.gen(function*() {
      const directory = yield* start
      const { inspect, tryAcquire } = yield* open(directory)
      const { handle } = granted(yield* tryAcquire("a"))
      const { path, record } = yield* currentRecord(directory)
      // The record of a caller that found the lease expired, linked its record, and died.
      const next = `${path.slice(0, -4)}${Number(path.slice(-4)) + 1}`
      yield* (yield* disk).writeFileString(next, JSON.stringify({ ...yield* record, ownerId: "b", startTime: "1" }))
      assert.strictEqual(holderOf(yield* tryAcquire("c")), "a")
      assert.strictEqual((yield* inspect())[0]?.ownerId, "a")
      yield* TestClock.adjust(1000)
      granted(yield* tryAcquire("c"))
      assert.isAbove(handle.length, 0)
    }))
})

describe("a record that can't be read", () => {
  it.effect("a truncated record is taken over after a minute unchanged, and the grant is marked as degraded", () =>
    Effect.gen(function*() {
      const directory = yield* start
      const { breakLock, inspect, tryAcquire } = yield* open(directory)
      const first = granted(yield* tryAcquire("a"))
      const { path, rewrite } = yield* currentRecord(directory)
      yield* rewrite((yield* (yield* disk).readFileString(path)).slice(0, 40))
      assert.match(holderOf(yield* tryAcquire("b")) ?? "", /^damaged:\d{16}$/)
      yield* TestClock.adjust(59_999)
      const [holder] = yield* inspect()
      assert.match(holder?.ownerId ?? "", /^damaged:/)
      assert.deepStrictEqual(holder?.remaining, Option.some(Duration.millis(1)))
      assert.strictEqual(yield* breakLock("a", true), "NotHeld")
      yield* TestClock.adjust(1)
      const second = granted(yield* tryAcquire("b"))
      assert.match(second.degraded ?? "", /damaged record/)
      assert.isTrue(tokenOf(second) > tokenOf(first))
    }))

  it.effect("a damaged record is held for the caller's ttl, if that is longer than a minute", () =>
    Effect.gen(function*() {
      const directory = yield* start
      const { tryAcquire } = yield* open(directory)
      yield* tryAcquire("a")
      yield* (yield* currentRecord(directory)).rewrite("")
      yield* tryAcquire("b", { ttl: 90_000 })
      yield* TestClock.adjust(89_999)
      assert.strictEqual((yield* tryAcquire("b", { ttl: 90_000 }))._tag, "Held")
      yield* TestClock.adjust(1)
      granted(yield* tryAcquire("b", { ttl: 90_000 }))
    }))

  it.effect("a record of another version is never taken over, but is free when released, and can be broken", () =>
    Effect.gen(function*() {
      const directory = yield* start
      const { breakLock, inspect, tryAcquire } = yield* open(directory)
      yield* tryAcquire("a")
      yield* change(directory, { v: 2, startTime: "1" })
      for (let day = 0; day < 3; day++) {
        assert.match(holderOf(yield* tryAcquire("b")) ?? "", /^other-version:\d{16}$/)
        yield* TestClock.adjust("1 day")
      }
      const [holder] = yield* inspect()
      assert.deepStrictEqual(holder?.remaining, Option.none())
      const { mtime, touch } = yield* currentRecord(directory)
      const at = yield* mtime
      yield* touch(0)
      assert.deepStrictEqual(yield* inspect(), [])
      yield* touch(at)
      assert.strictEqual(yield* breakLock(holder!.ownerId, true), "Broken")
      granted(yield* tryAcquire("b"))
    }))

  it.effect("a record of another key causes a Protocol error that names the file", () =>
    Effect.gen(function*() {
      const directory = yield* start
      const { inspect, tryAcquire } = yield* open(directory)
      yield* tryAcquire("a")
      for (const by of [{ key: "other" }, { namespace: "other" }]) {
        yield* change(directory, { startTime: "1", ...by })
        const operations: ReadonlyArray<Effect.Effect<unknown, LockBackendError>> = [tryAcquire("b"), inspect()]
        for (const operation of operations) {
          const error = yield* Effect.flip(operation)
          assert.strictEqual(error.reason._tag, "Protocol")
          assert.include(error.reason.detail, `${directory}/n-/l-k/g`)
        }
        yield* change(directory, { key: "k", namespace: "" })
      }
    }))

  it.effect("a record of a megabyte counts as damaged", () =>
    Effect.gen(function*() {
      const directory = yield* start
      const { tryAcquire } = yield* open(directory)
      yield* tryAcquire("a")
      const { record, rewrite } = yield* currentRecord(directory)
      yield* rewrite(JSON.stringify({ ...yield* record, metadata: { much: "x".repeat(1_000_000) } }))
      assert.match(holderOf(yield* tryAcquire("b")) ?? "", /^damaged:/)
    }))
})

describe("operators", () => {
  it.effect("a draining lease keeps its expiry, and a refused renewal does not move it", () =>
    Effect.gen(function*() {
      const directory = yield* start
      const { breakLock, renew, tryAcquire } = yield* open(directory)
      const { handle } = granted(yield* tryAcquire("a"))
      const before = yield* (yield* currentRecord(directory)).mtime
      assert.strictEqual(yield* breakLock("a", false), "Draining")
      assert.strictEqual(yield* breakLock("a", false), "Draining")
      yield* TestClock.adjust(500)
      assert.deepStrictEqual(yield* renew("a", handle), { _tag: "Lost", reason: "Gone" })
      assert.strictEqual(holderOf(yield* tryAcquire("a")), "a")
      assert.strictEqual(yield* (yield* currentRecord(directory)).mtime, before)
      yield* TestClock.adjust(500)
      granted(yield* tryAcquire("b"))
    }))

  it.effect("a break applies only to its grant, and its marker is removed afterwards", () =>
    Effect.gen(function*() {
      const directory = yield* start
      const { breakLock, release, renew, tryAcquire } = yield* open(directory)
      for (const ownerId of ["a", "b", "c", "d"]) {
        const { handle } = granted(yield* tryAcquire(ownerId))
        assert.strictEqual((yield* renew(ownerId, handle))._tag, "Renewed")
        assert.strictEqual(yield* breakLock(ownerId, true), "Broken")
        assert.strictEqual(yield* release(ownerId, handle), "NotHeld")
      }
      const { handle } = granted(yield* tryAcquire("e"))
      assert.strictEqual(yield* release("e", handle), "Released")
      granted(yield* tryAcquire("f"))
      const names = yield* entriesWhen(`${directory}/n-/l-k`, ({ length }) => length === 1)
      assert.deepStrictEqual(names.map((name) => name[0]), ["g"])
    }))

  it.effect("a renewal with a longer ttl than the record's lasts as long as it was granted", () =>
    Effect.gen(function*() {
      const directory = yield* start
      const { renew, tryAcquire } = yield* open(directory)
      const { handle } = granted(yield* tryAcquire("a"))
      const renewed = yield* renew("a", handle, { ttl: 5000 })
      assert(renewed._tag === "Renewed")
      assert.deepStrictEqual(renewed.grantedTtl, Duration.millis(5000))
      yield* TestClock.adjust(4999)
      assert.strictEqual(holderOf(yield* (yield* open(directory)).tryAcquire("b")), "a")
      assert.strictEqual((yield* renew("a", handle, { ttl: 1000 }))._tag, "Renewed")
      yield* TestClock.adjust(4999)
      assert.strictEqual(holderOf(yield* tryAcquire("b")), "a")
      yield* TestClock.adjust(1)
      granted(yield* tryAcquire("b"))
    }))

  it.effect("list returns the held keys, also those stored under a hash", () =>
    Effect.gen(function*() {
      const directory = yield* start
      const { release, backend: service, tryAcquire } = yield* open(directory)
      const keys = ["job/1", "job/2", `job/${"long".repeat(100)}`, "Job/1", "other"]
      for (const key of keys) granted(yield* tryAcquire(`owner of ${key}`, { key }))
      const free = granted(yield* tryAcquire("a", { key: "job/free" }))
      yield* release("a", free.handle, { key: "job/free" })
      const listed = yield* Stream.runCollect(service.list!("job/"))
      assert.deepStrictEqual(listed.map(({ key }) => key).sort(), keys.slice(0, 3).sort())
      for (const { holders, key } of listed) assert.strictEqual(holders[0]?.ownerId, `owner of ${key}`)
      const hash = createHash("sha256").update(keys[2]!).digest("hex")
      assert.include(yield* (yield* disk).readDirectory(`${directory}/n-`), `lh-${hash}`)
    }))
})

describe("a list", () => {
  it.effect("list returns every lock, whatever other files are in the directory", () =>
    Effect.gen(function*() {
      const directory = yield* start
      const fs = yield* disk
      const { inspect, backend: service, tryAcquire } = yield* open(directory)
      for (const key of ["a", "z"]) granted(yield* tryAcquire(`owner of ${key}`, { key }))
      const locks = `${directory}/n-`
      yield* fs.copy(`${locks}/l-a`, `${locks}/l-m`, { preserveTimestamps: true })
      for (const name of ["l-file", "l-ZZ", "lh-1", ".DS_Store"]) yield* fs.writeFileString(`${locks}/${name}`, "")
      yield* fs.symlink(`${locks}/l-loop`, `${locks}/l-loop`)
      yield* fs.makeDirectory(`${locks}/l-empty`)
      const listed = yield* Stream.runCollect(service.list!(""))
      assert.deepStrictEqual(listed.map(({ key }) => key).sort(), ["a", "z"])
      assert.strictEqual((yield* Effect.flip(inspect({ key: "m" }))).reason._tag, "Protocol")
    }))

  it.effect("list fails if a lock can't be read, because the lock would look free", () =>
    Effect.gen(function*() {
      const fault = failing((method, path) => method === "readDirectory" && path.endsWith("/l-k"), failure("EMFILE"))
      const { backend: service, tryAcquire } = yield* open(yield* start, fault)
      fault.state.on = false
      granted(yield* tryAcquire("a"))
      fault.state.on = true
      assert.strictEqual((yield* Effect.flip(Stream.runDrain(service.list!("")))).reason._tag, "Throttled")
    }))
})

describe("fencing tokens", () => {
  it.effect("tokens grow across release, expiry, death, break, and the deletion of the directory", () =>
    Effect.gen(function*() {
      const directory = yield* start
      const { breakLock, release, renew, tryAcquire } = yield* open(directory)
      const fs = yield* disk
      const ends: ReadonlyArray<(ownerId: string, handle: string) => Effect.Effect<unknown, unknown>> = [
        release,
        () => TestClock.adjust(1000),
        () => change(directory, { startTime: "1" }),
        (ownerId) => breakLock(ownerId, true),
        (ownerId, handle) =>
          Effect.gen(function*() {
            yield* fs.remove(`${directory}/n-/l-k`, { recursive: true })
            assert.deepStrictEqual(yield* renew(ownerId, handle), { _tag: "Lost", reason: "Gone" })
            yield* TestClock.adjust(1)
          }),
        (ownerId, handle) =>
          Effect.gen(function*() {
            yield* fs.remove(directory, { recursive: true })
            assert.deepStrictEqual(yield* renew(ownerId, handle), { _tag: "Lost", reason: "Gone" })
            assert.strictEqual(yield* release(ownerId, handle), "NotHeld")
            yield* TestClock.adjust(1)
          }),
        () => Effect.void
      ]
      let last = -1n
      for (const [round, end] of ends.entries()) {
        const grant = granted(yield* tryAcquire(`owner-${round}`))
        assert.isTrue(tokenOf(grant) > last, `round ${round}: ${tokenOf(grant)} after ${last}`)
        last = tokenOf(grant)
        yield* end(`owner-${round}`, grant.handle)
      }
    }))

  it.effect("durable tokens grow when only the newest record of a lock is deleted", () =>
    Effect.gen(function*() {
      const directory = yield* start
      let older = ""
      const isReached = yield* Deferred.make<void>()
      const resume = yield* Deferred.make<void>()
      const fs = intercepted((method, path) =>
        method === "remove" && path === older
          ? Effect.andThen(Deferred.succeed(isReached, undefined), Deferred.await(resume))
          : undefined
      )
      const { release, tryAcquire } = yield* open(directory, { durable: true, fs })
      const { handle } = granted(yield* tryAcquire("a"))
      yield* release("a", handle)
      older = (yield* currentRecord(directory)).path
      // The grant waits until the older record is removed: it would become the current one if the newer were deleted.
      const taking = yield* Effect.forkChild(tryAcquire("b"), immediately)
      yield* Deferred.await(isReached)
      for (let iteration = 0; iteration < 100; iteration++) yield* Effect.yieldNow
      const answer = taking.pollUnsafe()
      yield* Deferred.succeed(resume, undefined)
      assert.isUndefined(answer)
      const taken = tokenOf(yield* Fiber.join(taking))
      yield* (yield* disk).remove((yield* currentRecord(directory)).path)
      yield* TestClock.adjust(1)
      assert.isTrue(tokenOf(yield* tryAcquire("c")) > taken)
    }))

  it.effect("an old handle does not renew or release a lock that was taken after the directory was deleted", () =>
    Effect.gen(function*() {
      const directory = yield* start
      const { inspect, release, renew, tryAcquire } = yield* open(directory)
      const { handle } = granted(yield* tryAcquire("a"))
      yield* (yield* disk).remove(`${directory}/n-/l-k`, { recursive: true })
      yield* TestClock.adjust(1)
      granted(yield* tryAcquire("b"))
      assert.deepStrictEqual(yield* renew("a", handle), { _tag: "Lost", reason: "Taken" })
      assert.strictEqual(yield* release("a", handle), "NotHeld")
      assert.strictEqual((yield* inspect())[0]?.ownerId, "b")
    }))

  it.effect("tokens are strict only with durable, which flushes the record, its name and its directory's name", () =>
    Effect.gen(function*() {
      const directory = yield* start
      const synced: Array<string> = []
      const fs = (real: FileSystem.FileSystem): FileSystem.FileSystem => ({
        ...real,
        open: (path, options) =>
          Effect.map(real.open(path, options), (file) =>
            new Proxy(file, {
              get: (target, name) => {
                if (name !== "sync") return Reflect.get(target, name)
                return Effect.tap(target.sync, () => Effect.sync(() => synced.push(path)))
              }
            }))
      })
      const plain = yield* open(directory, { fs })
      assert.strictEqual(plain.backend.capabilities.fencing.grade, "conditional")
      const { handle } = yield* plain.acquire("a")
      yield* plain.release("a", handle)
      assert.deepStrictEqual(synced, [])
      const durable = yield* open(directory, { fs, durable: true })
      assert.deepStrictEqual(durable.backend.capabilities.fencing, { grade: "strict" })
      for (const key of ["k", "new"]) {
        synced.length = 0
        yield* durable.acquire("b", { key })
        assert(synced.some((path) => path.startsWith(`${directory}/tmp/`)), key)
        assert.includeMembers(synced, [`${directory}/n-/l-${key}`, `${directory}/n-`])
      }
    }))
})

describe("an owner id that was released", () => {
  it.effect("an attempt that is in flight when its owner id is released takes nothing", () =>
    Effect.gen(function*() {
      for (const stuckAt of ["link", "rename", "utimes", "writeFileString"] as const) {
        const directory = yield* freshDirectory
        if (stuckAt === "link") {
          const before = yield* open(directory)
          yield* before.release("0", (yield* before.acquire("0")).handle)
        }
        const reached = yield* Deferred.make<void>()
        const resume = yield* Deferred.make<void>()
        let armed = false
        const fs = intercepted((method) =>
          armed && method === stuckAt
            ? Effect.andThen(Deferred.succeed(reached, undefined), Deferred.await(resume))
            : undefined
        )
        const { inspect, release, tryAcquire } = yield* open(directory, { fs })
        armed = true
        const attempt = yield* Effect.forkChild(tryAcquire("a"), immediately)
        yield* Deferred.await(reached)
        const releasing = yield* Effect.forkChild(release("a"), immediately)
        armed = false
        yield* Deferred.succeed(resume, undefined)
        yield* Fiber.join(releasing)
        assert.strictEqual((yield* Fiber.join(attempt))._tag, "Held", stuckAt)
        assert.deepStrictEqual(yield* inspect(), [], stuckAt)
        assert.strictEqual((yield* tryAcquire("a"))._tag, "Held", `${stuckAt}: the owner id is dead`)
        granted(yield* tryAcquire("b"))
      }
    }).pipe((test) => Effect.andThen(present, test)))

  it.effect("a renewal that lands after the release leaves no holder", () =>
    Effect.gen(function*() {
      const directory = yield* start
      const reached = yield* Deferred.make<void>()
      const resume = yield* Deferred.make<void>()
      let armed = false
      const fs = intercepted((method) =>
        armed && method === "utimes"
          ? Effect.andThen(Deferred.succeed(reached, undefined), Deferred.await(resume))
          : undefined
      )
      const { inspect, release, renew, tryAcquire } = yield* open(directory, { fs })
      const { handle } = granted(yield* tryAcquire("a"))
      armed = true
      const renewal = yield* Effect.forkChild(renew("a", handle), immediately)
      yield* Deferred.await(reached)
      const releasing = yield* Effect.forkChild(release("a", handle), immediately)
      armed = false
      yield* Deferred.succeed(resume, undefined)
      yield* Fiber.join(releasing)
      assert.deepStrictEqual(yield* Fiber.join(renewal), { _tag: "Lost", reason: "Gone" })
      assert.deepStrictEqual(yield* inspect(), [])
    }))
})

describe("an owner id that acquires again while it holds", () => {
  it.effect("the holder keeps its lease when its repeated attempt is interrupted", () =>
    Effect.gen(function*() {
      const reached = yield* Deferred.make<void>()
      const resume = yield* Deferred.make<void>()
      let armed = false
      const fs = intercepted((method) =>
        armed && method === "utimes"
          ? Effect.andThen(Deferred.succeed(reached, undefined), Deferred.await(resume))
          : undefined
      )
      const { renew, tryAcquire } = yield* open(yield* start, { fs })
      const { handle } = granted(yield* tryAcquire("a"))
      armed = true
      const again = yield* Effect.forkChild(tryAcquire("a"), immediately)
      yield* Deferred.await(reached)
      const interrupting = yield* Effect.forkChild(Fiber.interrupt(again), immediately)
      armed = false
      yield* Deferred.succeed(resume, undefined)
      yield* Fiber.join(interrupting)
      assert.strictEqual((yield* renew("a", handle))._tag, "Renewed")
    }))

  it.effect("a repeated attempt is granted although the previous one has put the mtime a millisecond ahead", () =>
    Effect.gen(function*() {
      const directory = yield* start
      let listingsUntilTick = Infinity
      const fs = intercepted((method) =>
        method === "readDirectory" && --listingsUntilTick === 0 ? TestClock.adjust(1) : undefined
      )
      const { tryAcquire } = yield* open(directory, { fs })
      const token = tokenOf(yield* tryAcquire("a"))
      granted(yield* tryAcquire("a"))
      listingsUntilTick = 2
      assert.strictEqual(tokenOf(yield* tryAcquire("a")), token)
      assert.strictEqual(holderOf(yield* tryAcquire("b")), "a")
    }))

  it.effect("a repeated attempt is refused after the clock was set back, and the holder keeps its lease", () =>
    Effect.gen(function*() {
      const directory = yield* start
      const { renew, tryAcquire } = yield* open(directory)
      const { handle } = granted(yield* tryAcquire("a"))
      const { mtime, touch } = yield* currentRecord(directory)
      yield* touch((yield* mtime) + hour)
      assert.strictEqual(holderOf(yield* tryAcquire("a")), "a")
      assert.strictEqual((yield* renew("a", handle))._tag, "Renewed")
      assert.strictEqual(holderOf(yield* tryAcquire("b")), "a")
    }))
})

describe("the layer", () => {
  it.live("withLock holds a lock, and the record's name matches its fencing token", () =>
    Effect.gen(function*() {
      const directory = yield* freshDirectory
      const program = Effect.gen(function*() {
        const lease = yield* withLock("invoices/2026-11", patient)
        const fs = yield* FileSystem.FileSystem
        const names = yield* fs.readDirectory(`${directory}/n-/l-invoices%2F2026-11`)
        const generation = Option.getOrThrow(lease.fencingToken) / 1024n
        assert.deepStrictEqual(names, [`g${String(generation).padStart(16, "0")}`])
      })
      yield* program.pipe(Effect.scoped, Effect.provide(File.layer({ directory })))
    }).pipe(Effect.provide(NodeServices.layer)))

  it.live("a closed layer leaves no temporary file, and only the current record of a lock", () =>
    Effect.gen(function*() {
      const directory = yield* freshDirectory
      const late = intercepted((method) => method === "remove" ? Effect.sleep(20) : undefined)
      yield* Effect.scoped(Effect.gen(function*() {
        const { release, tryAcquire } = yield* open(directory, { fs: late })
        for (const ownerId of ["a", "b", "c", "d"]) {
          yield* release(ownerId, granted(yield* tryAcquire(ownerId, { ttl: hour })).handle)
        }
      }))
      const fs = yield* disk
      assert.deepStrictEqual(yield* fs.readDirectory(`${directory}/tmp`), [])
      assert.lengthOf(yield* fs.readDirectory(`${directory}/n-/l-k`), 1)
    }))

  it.effect("the layer closes after five seconds if removals hang", () =>
    Effect.gen(function*() {
      const directory = yield* start
      let hangs = false
      const fs = intercepted((method) => hangs && method === "remove" ? Effect.never : undefined)
      const scope = yield* Scope.make()
      const { release, tryAcquire } = yield* Scope.provide(open(directory, { fs }), scope)
      hangs = true
      yield* release("a", granted(yield* tryAcquire("a")).handle)
      yield* release("b", granted(yield* tryAcquire("b")).handle)
      const closing = yield* Effect.forkChild(Scope.close(scope, Exit.void), immediately)
      yield* TestClock.adjust("4 seconds")
      assert.isUndefined(closing.pollUnsafe())
      yield* TestClock.adjust("1 second")
      yield* Fiber.join(closing)
    }))

  it.effect("an operation that is in flight when the layer closes still closes its files", () =>
    Effect.gen(function*() {
      const directory = yield* start
      const others = yield* open(directory)
      yield* others.release("a", (yield* others.acquire("a")).handle)
      const reached = yield* Deferred.make<void>()
      const resume = yield* Deferred.make<void>()
      const halt = Effect.andThen(Deferred.succeed(reached, undefined), Deferred.await(resume))
      let isOpen = false
      const fs = intercepted((method) => isOpen && method === "link" ? halt : undefined)
      const scope = yield* Scope.make()
      const { tryAcquire } = yield* Scope.provide(open(directory, { fs }), scope)
      isOpen = true
      const trying = yield* Effect.forkChild(tryAcquire("b"), immediately)
      yield* Deferred.await(reached)
      yield* Scope.close(scope, Exit.void)
      yield* Deferred.succeed(resume, undefined)
      granted(yield* Fiber.join(trying))
      assert.deepStrictEqual(openFiles().filter((path) => path.startsWith(directory)), [])
      assert.deepStrictEqual(yield* (yield* disk).readDirectory(`${directory}/tmp`), [])
    }))

  it.effect("the layer skips the first listing for a lock that only it has taken recently", () =>
    Effect.gen(function*() {
      const directory = yield* start
      const steps: Array<string> = []
      const noted = intercepted((method, path) => {
        if (path.startsWith(`${directory}/n-/`)) steps.push(method)
        return undefined
      })
      const withoutRemoval = (made: ReadonlyArray<string>) => made.filter((step) => step !== "remove")
      const ours = yield* open(directory, { fs: noted })
      const others = yield* open(directory)
      for (const ownerId of ["a1", "a2"]) {
        yield* ours.release(ownerId, (yield* ours.acquire(ownerId)).handle)
      }
      steps.length = 0
      const { handle } = yield* ours.acquire("b")
      assert.deepStrictEqual(withoutRemoval(steps), ["link", "readDirectory"])
      yield* ours.release("b", handle)
      const { handle: taken } = yield* others.acquire("c")
      // A refused caller would also read an older record that is not removed yet.
      yield* entriesWhen(`${directory}/n-/l-k`, ({ length }) => length === 1)
      steps.length = 0
      // Another process was faster. From now on the layer lists first, until it has had the lock twice in a row.
      assert.strictEqual(holderOf(yield* ours.tryAcquire("d")), "c")
      assert.deepStrictEqual(withoutRemoval(steps), ["link", "readDirectory", "stat", "open"])
      steps.length = 0
      assert.strictEqual(holderOf(yield* ours.tryAcquire("d")), "c")
      assert.deepStrictEqual(withoutRemoval(steps), ["readDirectory", "stat", "open"])
      yield* others.release("c", taken)
      yield* ours.release("d", (yield* ours.acquire("d")).handle)
      steps.length = 0
      yield* ours.acquire("e")
      assert.deepStrictEqual(withoutRemoval(steps), ["readDirectory", "stat", "link", "readDirectory"])
    }))

  it.effect("a repeated free lock makes seven calls by path, and its release reads nothing", () =>
    Effect.gen(function*() {
      const directory = yield* start
      const steps: Array<string> = []
      const { backend: service } = yield* open(directory, { fs: intercepted((method) => void steps.push(method)) })
      const lockOnce = Effect.gen(function*() {
        yield* Effect.scoped(withLock("k", { ...patient, awaitRelease: true }))
        yield* entriesWhen(`${directory}/tmp`, ({ length }) => length === 0)
        yield* entriesWhen(`${directory}/n-/l-k`, ({ length }) => length === 1)
      }).pipe(Effect.provideService(LockBackend, service))
      yield* Effect.repeat(lockOnce, { times: 2 })
      steps.length = 0
      yield* lockOnce
      assert.sameMembers(steps, ["open", "utimes", "link", "remove", "readDirectory", "remove", "utimes"])
    }))

  it.effect("a release that reads nothing does not let its process take the lock from the next holder", () =>
    Effect.gen(function*() {
      const directory = yield* start
      const ours = yield* open(directory)
      // The old records stay, as they do until the next holder's cleanup has run.
      const others = yield* open(directory, failing((method) => method === "remove", failure("EIO")))
      yield* ours.release("a", (yield* ours.acquire("a")).handle)
      const { handle } = yield* ours.acquire("b")
      yield* TestClock.adjust(1000)
      yield* others.acquire("c")
      const request = { key: "k", ownerId: "b", handle: Option.some(handle), unanswered: false, budget }
      yield* ours.backend.release({ ...request, ignoresReply: true })
      assert.strictEqual(holderOf(yield* ours.tryAcquire("d")), "c")
      assert.strictEqual(yield* ours.backend.release(request), "NotHeld")
    }))

  it.live("layerConfig reads the options from configuration", () =>
    Effect.gen(function*() {
      const directory = yield* freshDirectory
      const layer = File.layerConfig({
        directory: Config.String("LOCK_DIRECTORY"),
        namespace: Config.String("LOCK_NAMESPACE"),
        durable: Config.Boolean("LOCK_DURABLE")
      })
      yield* withLock("k", patient).pipe(
        Effect.scoped,
        Effect.provide(layer),
        Effect.provideService(
          ConfigProvider.ConfigProvider,
          ConfigProvider.fromUnknown({ LOCK_DIRECTORY: directory, LOCK_NAMESPACE: "app", LOCK_DURABLE: "true" })
        )
      )
      const fs = yield* FileSystem.FileSystem
      assert.deepStrictEqual((yield* fs.readDirectory(directory)).sort(), ["n-app", "tmp"])
    }).pipe(Effect.provide(NodeServices.layer)))
})
