/** `effect-lock/promises` in a bundle, which is also a second copy of the package in this process. */
import { afterAll, assert, beforeAll, it } from "@effect/vitest"
import type * as Memory from "effect-lock/layers/Memory"
import * as Promises from "effect-lock/promises"
import { lead } from "effect-lock/promises/jobs"
import { assertHeld } from "effect-lock/promises/sql"
import { build } from "esbuild"
import { mkdtempSync, rmSync } from "node:fs"
import { createRequire } from "node:module"
import { tmpdir } from "node:os"
import * as path from "node:path"
import { aborted, failure, nameOf, never } from "./calls.ts"

const folder = mkdtempSync(path.join(tmpdir(), "effect-lock-copy-"))
let sources: ReadonlyArray<string>
let open: () => Promises.Locks

beforeAll(async () => {
  const outfile = path.join(folder, "copy.cjs")
  const contents = `export * from "effect-lock/promises"; export { layer } from "effect-lock/layers/Memory"
    export { layer as redisLayer } from "effect-lock/layers/Redis"`
  const { metafile } = await build({
    stdin: { contents, resolveDir: import.meta.dirname },
    conditions: ["effect-lock-source"],
    platform: "node",
    bundle: true,
    external: ["ioredis"],
    metafile: true,
    outfile
  })
  sources = Object.values(metafile.outputs).flatMap(({ inputs }) =>
    Object.keys(inputs).filter((file) => inputs[file]!.bytesInOutput > 0)
  )
  const copy: typeof Promises & typeof Memory = createRequire(import.meta.url)(outfile)
  open = () => copy.fromLayer(copy.layer())
})

afterAll(() => rmSync(folder, { recursive: true, force: true }))

it("a bundle that only locks has no code of jobs or leaders", () => {
  assert.include(sources, "src/promises/internal/call.ts")
  // `Lock.list` uses a few lines of this file to tell the record of a job from a lock.
  const others = sources.filter((file) => file !== "src/internal/job/storage/format.ts")
  assert.deepStrictEqual(others.filter((file) => /\/(jobs?|leader|cron|background)[/.]/i.test(file)), [])
})

it("a bundle that only locks on Redis has no SQL code but Effect's test for an open transaction", () => {
  assert.include(sources, "src/layers/Redis.ts")
  assert.deepStrictEqual(
    sources.filter((file) => /sql/i.test(file)).map((file) => file.replace("node_modules/effect/dist/sql/", "")),
    ["SqlClient.js", "SqlError.js"]
  )
})

it("assertHeld accepts a lock of another copy", async () => {
  const locks = open()
  await locks.withLock("k", (held) => assertHeld(held, never))
  await locks.close()
})

it("the errors of another copy are recognised, and their JSON is not", async () => {
  const locks = open()
  const contended = await failure(locks.withLock("k", () => locks.withLock("k", { wait: 0 }, never)))
  assert.isTrue(Promises.isLockError(contended))
  assert.isTrue(contended instanceof Promises.LockContended)
  assert.isFalse(contended instanceof Promises.LockLost)
  assert.isFalse(Promises.isLockError(JSON.parse(JSON.stringify(contended))))
  await locks.close()
  assert.isTrue(await failure(locks.withLock("k", never)) instanceof Promises.LockBackendError)
})

it("lockHealth reports the lost work of another copy", async () => {
  const locks = open()
  let error: unknown
  await failure(locks.withLock("k", { maxHold: "2s" }, async ({ signal }) => {
    await aborted(signal)
    error = await failure(Promises.lockHealth(locks))
  }))
  assert.isTrue(error instanceof Promises.LockUnhealthy && error.hasLostWork)
  await locks.close()
})

it("inspect and detached work on the locks of another copy, and a leader refuses them", async () => {
  const locks = open()
  await locks.withLock("k", { ttl: "1h" }, async () => {
    assert.lengthOf(await Promises.inspect(locks, "k"), 1)
    const waiter = Promises.detached(() => locks.withLock("k", { wait: "2s" }, never))
    assert.strictEqual(nameOf(await failure(waiter)), "LockContended(WaitOver)")
  })
  assert.match(String(await failure(lead(locks, "k", never))), /from another copy of effect-lock/)
  await locks.close()
})
