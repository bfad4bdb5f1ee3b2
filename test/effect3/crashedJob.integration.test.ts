/** A job on Effect 3 whose process is killed. */
import { NodeServices } from "@effect/platform-node"
import { it } from "@effect/vitest"
import { Effect } from "effect"
import { freshDirectory } from "../support/backends/diskLocks.ts"
import { kill, start } from "../support/children.ts"

it.live("on file locks, a killed Job.guard with ifCrashed: skip is not run again", () =>
  Effect.gen(function*() {
    const startJob = start(import.meta.resolve("./guardedJob.ts"), [`file://${yield* freshDirectory}`])
    const first = yield* startJob
    yield* first.expect("runs")
    yield* kill([first])
    yield* (yield* startJob).expect("skips")
  }).pipe(Effect.provide(NodeServices.layer)))
