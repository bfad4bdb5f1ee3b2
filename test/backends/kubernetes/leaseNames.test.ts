import { assert, it } from "@effect/vitest"
import { Effect } from "effect"
import { labelOf, locationOf } from "../../../src/backends/kubernetes/leaseNames.ts"

it("names and labels are hashed synchronously, so a busy thread pool can't delay them", () => {
  assert.strictEqual(Effect.runSync(locationOf("shop", "Order/7")).name, "order-7-fc0e858145a617d671c7")
  assert.strictEqual(Effect.runSync(labelOf("shop")), "a7374cb33201cd4e355d")
})
