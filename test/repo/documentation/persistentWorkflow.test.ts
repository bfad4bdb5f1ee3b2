import { assert, it, onTestFinished } from "@effect/vitest"
import { Effect, Fiber, Layer, Logger } from "effect"
import { Lock, type LockBackend } from "effect-lock"
import * as Memory from "effect-lock/layers/Memory"
import { FaultyBackend } from "effect-lock/testing"
import { TestClock } from "effect/testing"
import { WorkflowEngine } from "effect/workflow"
import { mkdirSync, mkdtempSync, rmSync, writeFileSync } from "node:fs"
import * as path from "node:path"
import { blocksOf } from "../../support/pages/CodeBlock.ts"
import { read, root } from "../../support/pages/pages.ts"
import { until } from "../../support/until.ts"

interface Sample {
  readonly Deploy: { execute(payload: { id: string }): Effect.Effect<void, never, WorkflowEngine.WorkflowEngine> }
  readonly DeployLayer: Layer.Layer<never, never, WorkflowEngine.WorkflowEngine | LockBackend>
}

const loadSample = Effect.promise((): Promise<Sample> => {
  // Inside the repository, so that the package's own name leads to src.
  mkdirSync(path.join(root, ".tmp"), { recursive: true })
  const file = path.join(mkdtempSync(path.join(root, ".tmp/workflow-")), "sample.ts")
  onTestFinished(() => rmSync(path.dirname(file), { recursive: true }))
  writeFileSync(file, blocksOf("", read("docs/persistent.md")).find(({ code }) => code.includes("Workflow"))!.code)
  return import(/* @vite-ignore */ file)
})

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
