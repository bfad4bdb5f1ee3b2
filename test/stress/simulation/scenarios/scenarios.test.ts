import { assert, describe, it } from "@effect/vitest"
import { Effect } from "effect"
import * as Package from "effect-lock"
import * as Memory from "effect-lock/layers/Memory"
import { scenarios } from "./scenarios.ts"

describe("features that are built on locks", () => {
  for (const [name, { play }] of Object.entries(scenarios)) {
    it.effect(name, () => Effect.map(play({ ...Package, Memory }), (hasPassed) => assert.isTrue(hasPassed)))
  }
})
