/** A sample of `npm run stress -- fences`: processes that pause for longer than their leases last. */
import { NodeServices } from "@effect/platform-node"
import { assert, it } from "@effect/vitest"
import { Effect } from "effect"
import * as path from "node:path"
import { clientOf } from "../support/backends/sqlClients.ts"
import { makeTables } from "./counters.ts"
import { crew, folder } from "./trial.ts"

it.live("paused processes lose updates if they claim at the write, and none if they claim before the read", () =>
  Effect.gen(function*() {
    const file = path.join(yield* folder, "counter.db")
    yield* makeTables(clientOf("sqlite", file, 10_000))
    const { run } = yield* crew("sqlite", file, 200, 4)
    const isLost = ({ lost }: { readonly lost: number }) => lost > 0
    assert.isTrue(isLost(yield* run("write", 3, isLost)))
    const { lost, refused } = yield* run("read", 3, ({ refused }) => refused > 2)
    assert.isAbove(refused, 2)
    assert.strictEqual(lost, 0)
  }).pipe(Effect.scoped, Effect.provide(NodeServices.layer)))
