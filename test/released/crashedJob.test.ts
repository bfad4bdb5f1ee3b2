/** A released version reads the file lock of this version's `Job.guard` with `ifCrashed: "skip"`. */
import { NodeServices } from "@effect/platform-node"
import { assert, it } from "@effect/vitest"
import { Effect } from "effect"
import { freshDirectory } from "../support/backends/diskLocks.ts"
import { deathIsProvable } from "../support/children.ts"
import { latest, present, startVersion } from "../support/released/versions.ts"

const [oldVersion, folder] = latest

const key = "k"

it.live(`${oldVersion} reads the lock of a guarded job, before and after that job is killed`, () =>
  Effect.gen(function*() {
    const url = `file://${yield* freshDirectory}`
    const [old, current] = [yield* startVersion(folder), yield* startVersion(present)]
    const attempt = (ownerId: string) => old.send("verb", { url, key, verb: "tryAcquire", ownerId })
    const { ownerId } = yield* current.send("guardJob", { url, key, ifCrashed: "skip" })
    // A record that the old version could not read would have a made-up owner id.
    const refusal = yield* attempt("before")
    assert.deepStrictEqual([refusal.said, refusal.holders?.[0]?.ownerId], ["Held", ownerId])
    yield* current.kill
    if (deathIsProvable) assert.strictEqual((yield* attempt("after")).said, "Held")
  }).pipe(Effect.provide(NodeServices.layer)))
