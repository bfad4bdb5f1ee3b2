/** A receipt from `JSON.parse` compiles as a lease, but a fence can't read its token. */
import { assert, expect, it } from "@effect/vitest"
import { Cause, Effect, Layer, Option } from "effect"
import { Fence, type Lease, PersistentLock } from "effect-lock"
import * as HttpFence from "effect-lock/fences/Http"
import * as RedisFence from "effect-lock/fences/Redis"
import * as Memory from "effect-lock/layers/Memory"
import * as SqlLock from "effect-lock/layers/Sql"
import { fenceOf } from "effect-lock/promises"
import { assertHeld } from "effect-lock/promises/sql"
import { HttpClient } from "effect/http"
import { on, sqliteClient } from "../support/backends/sqlClients.ts"
import { leaseWith } from "./leases.ts"

const parsedReceipt = PersistentLock.acquire("page", { owner: "ann", ttl: "1 hour", wait: 0 }).pipe(
  Effect.map((receipt) => JSON.parse(JSON.stringify(receipt))),
  Effect.provide(Memory.layer())
)

const never = (): never => assert.fail("the resource was reached")
const conditional = Fence.conditional<number, never, never>({ initial: 0, read: never, write: never })
const failureOf = <R>(self: Effect.Effect<unknown, unknown, R>) =>
  Effect.map(Effect.flip(Effect.sandbox(self)), Cause.squash)

it.effect("every fence and SQL guard refuses a receipt, and points to the editing example", () =>
  Effect.gen(function*() {
    const [receipt, sql] = [yield* parsedReceipt, yield* sqliteClient(":memory:")]
    const failures = yield* Effect.all({
      token: failureOf(Fence.of(receipt)),
      register: failureOf(Fence.claim(receipt)),
      conditional: failureOf(conditional.claim(receipt)),
      redis: failureOf(RedisFence.claim({ eval: never }, receipt)),
      http: failureOf(HttpFence.client(receipt)),
      assertHeld: failureOf(on(sql)(SqlLock.assertHeld(receipt))),
      fenced: failureOf(on(sql)(SqlLock.fenced(receipt)(Effect.sync(never)))),
      asyncAssertHeld: failureOf(Effect.promise(() => assertHeld(receipt, never))),
      fenceOf: failureOf(Effect.sync(() => fenceOf(receipt)))
    })
    for (const [name, failure] of Object.entries(failures)) {
      assert.match(String(failure), /is a receipt.*docs\/persistent\.md#an-editing-lock/, name)
    }
  }).pipe(Effect.provide([Fence.layerMemory, Layer.succeed(HttpClient.HttpClient, HttpClient.make(never))])))

it.effect.each([1n, 1])("a fence refuses a token that is a bare number: %s", (fencingToken) =>
  Effect.gen(function*() {
    const failure = yield* failureOf(Fence.of({ ...yield* parsedReceipt, fencingToken }))
    expect(failure).toMatchObject({ _tag: "InvalidLockRequest", field: "lease.fencingToken" })
  }))

it.effect("spread and hand-made leases keep their tokens", () =>
  Effect.gen(function*() {
    const handMade: Lease = { ...yield* parsedReceipt, ownerId: "ann", fencingToken: Option.some(7n) }
    for (const lease of [{ ...yield* leaseWith(7n) }, handMade]) {
      assert.include(yield* Fence.of(lease), { value: 7n, ownerId: lease.ownerId, backend: "unknown" })
    }
  }))
