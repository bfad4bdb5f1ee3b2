import { assert, it } from "@effect/vitest"
import { Effect, Fiber, Layer, Logger } from "effect"
import { Lock, type LockBackend } from "effect-lock"
import * as Memory from "effect-lock/layers/Memory"
import { FaultyBackend } from "effect-lock/testing"
import { TestClock } from "effect/testing"
import { WorkflowEngine } from "effect/workflow"
import { blocksOf } from "../../support/pages/CodeBlock.ts"
import { importSample } from "../../support/pages/importSample.ts"
import { read, sectionOf } from "../../support/pages/pages.ts"
import { until } from "../../support/until.ts"

interface Sample {
  readonly Deploy: { execute(payload: { id: string }): Effect.Effect<void, never, WorkflowEngine.WorkflowEngine> }
  readonly DeployLayer: Layer.Layer<never, never, WorkflowEngine.WorkflowEngine | LockBackend>
}

const loadSample = importSample<Sample>(blocksOf("", sectionOf("docs/persistent.md", "A durable workflow"))[0]!.code)

it.effect("the page's workflow holds its lock while it is suspended, survives an outage, and releases the lock", () =>
  Effect.flatMap(loadSample, ({ Deploy, DeployLayer }) =>
    Effect.gen(function*() {
      const run = yield* Effect.forkChild(Deploy.execute({ id: "1" }))
      yield* until("the lock is held", Lock.inspect("production"), ({ length }) => length === 1)
      yield* TestClock.adjust("5 minutes")
      assert.lengthOf(yield* Lock.inspect("production"), 1)
      const network = yield* FaultyBackend.FaultyBackend
      yield* network.inject({ _tag: "Outage" })
      yield* TestClock.adjust("7 minutes")
      yield* network.heal
      yield* TestClock.adjust("1 minute")
      yield* Fiber.join(run)
      assert.isEmpty(yield* Lock.inspect("production"))
    }).pipe(
      Effect.provide(
        Layer.provideMerge(DeployLayer, [
          WorkflowEngine.layerMemory,
          FaultyBackend.layer(Memory.layer()),
          Logger.layer([])
        ])
      )
    )))

it.effect("the page's first sample acquires, extends and releases its lock", () =>
  Effect.gen(function*() {
    const { deploy } = yield* importSample<{ readonly deploy: Effect.Effect<void, never, LockBackend> }>(
      blocksOf("", read("docs/persistent.md"))[0]!.code
    )
    yield* deploy
    assert.isEmpty(yield* Lock.inspect("production"))
  }).pipe(Effect.provide(Memory.layer())))
