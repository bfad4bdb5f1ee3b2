/**
 * What distinct keys leave on the disk, and how it is removed.
 */
import { NodeServices } from "@effect/platform-node"
import { assert, describe, it } from "@effect/vitest"
import { Effect, FileSystem } from "effect"
import * as File from "../../../src/layers/File.ts"
import { disk, entriesWhen, failing, failure, freshDirectory, open } from "../../support/backends/diskLocks.ts"
import { tokenOf } from "../../support/backends/operations.ts"

const olderThan = "10 minutes"
const longKey = "k".repeat(300)

/** Makes what is in a lock's directory, or the directory itself, look old. */
const age = (path: string) =>
  Effect.flatMap(disk, (fs) => fs.utimes(path, (Date.now() - 660_000) / 1000, (Date.now() - 660_000) / 1000))

const prune = (options: File.PruneOptions) => Effect.provide(File.prune(options), NodeServices.layer)

describe("prune", () => {
  it.live("prune removes only the locks that are not held and were not taken for olderThan", () =>
    Effect.gen(function*() {
      const directory = yield* freshDirectory
      const locks = `${directory}/n-`
      const fs = yield* disk
      const { inspect, release, tryAcquire } = yield* open(directory)
      const tokens = new Map<string, bigint>()
      for (const key of ["free", longKey, "recent", "dead", "held"]) {
        tokens.set(key, tokenOf(yield* tryAcquire(`owner of ${key}`, { key, ttl: 600_000 })))
        if (key !== "dead" && key !== "held") yield* release(`owner of ${key}`, undefined, { key })
      }
      const [record] = yield* fs.readDirectory(`${locks}/l-dead`)
      yield* age(`${locks}/l-dead/${record}`)
      yield* fs.copy(`${locks}/l-free`, `${locks}/l-copied`)
      yield* fs.makeDirectory(`${locks}/l-empty`)
      yield* fs.writeFileString(`${locks}/l-file`, "")
      for (const name of yield* fs.readDirectory(locks)) if (name !== "l-recent") yield* age(`${locks}/${name}`)

      assert.strictEqual(yield* prune({ directory, olderThan }), 3)
      const survivors = ["l-copied", "l-empty", "l-file", "l-held", "l-recent"]
      assert.deepStrictEqual((yield* fs.readDirectory(locks)).sort(), survivors)
      assert.deepStrictEqual(yield* entriesWhen(`${directory}/tmp`, ({ length }) => length === 0), [])
      assert.strictEqual((yield* inspect({ key: "held" }))[0]?.ownerId, "owner of held")
      for (const key of ["free", longKey, "recent", "dead"]) {
        assert.isTrue(tokenOf(yield* tryAcquire(`next of ${key}`, { key })) > tokens.get(key)!, key)
      }
    }))

  it.live("a lock that prune fails to remove stays free", () =>
    Effect.gen(function*() {
      const directory = yield* freshDirectory
      const { release, tryAcquire } = yield* open(directory)
      tokenOf(yield* tryAcquire("a"))
      yield* release("a")
      yield* age(`${directory}/n-/l-k`)
      const { fs, state } = failing((method, path) => method === "rename" && path.includes("/tmp/"), failure("EIO"))
      const error = yield* File.prune({ directory, olderThan }).pipe(
        Effect.provideServiceEffect(FileSystem.FileSystem, Effect.map(disk, fs)),
        Effect.provide(NodeServices.layer),
        Effect.flip
      )
      assert.deepStrictEqual([error.operation, error.reason._tag, state.failed], ["prune", "Unreachable", 1])
      tokenOf(yield* tryAcquire("b"))
    }))

  it.live("prune refuses invalid options before it creates anything", () =>
    Effect.gen(function*() {
      const directory = yield* freshDirectory
      const wrong: ReadonlyArray<readonly [unknown, RegExp]> = [
        [undefined, /olderThan/],
        [{ directory }, /olderThan must be a duration of at least 10 minutes/],
        [{ directory, olderThan: "9 minutes" }, /olderThan/],
        [{ directory, olderThan: NaN }, /olderThan/],
        [{ directory: 7, olderThan }, /directory is 7; allowed: a path/],
        [{ directory, olderThan, dryRun: true }, /dryRun/]
      ]
      for (const [options, message] of wrong) {
        const { reason } = yield* Effect.flip(prune(options as File.PruneOptions))
        assert.strictEqual(reason._tag, "Misconfigured")
        assert.match(reason.detail, message)
      }
      assert.isFalse(yield* Effect.flatMap(disk, (fs) => fs.exists(directory)))
    }))
})
