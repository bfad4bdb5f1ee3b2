/** The order in which docs/permits.md takes a tenant's permit and a shared one. */
import { assert, it } from "@effect/vitest"
import { Effect } from "effect"
import { type LockBackend, type LockError, Permits } from "effect-lock"
import * as Memory from "effect-lock/layers/Memory"
import { TestClock } from "effect/testing"
import { importSample } from "../../support/pages/importSample.ts"
import { inlineCode } from "./commands/terminal.ts"

type Semaphore = Permits.Permits<LockBackend>

interface Sample {
  limit(tenant: Semaphore, total: Semaphore, work: Effect.Effect<void>): Effect.Effect<void, LockError, LockBackend>
}

const advised = inlineCode("docs/permits.md", "tenant.withPermit")

it.effect.each([
  { order: "the page's order", result: "lets another tenant run", code: advised, running: ["busy", "busy", "quiet"] },
  {
    order: "the reverse order",
    result: "blocks another tenant",
    code: "total.withPermit(tenant.withPermit(work))",
    running: ["busy", "busy"]
  }
])("in $order, a busy tenant $result", ({ code, running }) =>
  Effect.gen(function*() {
    const { limit } = yield* importSample<Sample>(`export const limit = (tenant, total, work) => ${code}`)
    const started: Array<string> = []
    for (const tenant of ["busy", "busy", "busy", "busy", "quiet"]) {
      const work = Effect.andThen(Effect.sync(() => started.push(tenant)), Effect.never)
      yield* Effect.forkScoped(limit(Permits.make(`tenant/${tenant}`, 2), Permits.make("total", 3), work))
      yield* TestClock.adjust("10 seconds")
    }
    assert.deepStrictEqual(started, running)
  }).pipe(Effect.scoped, Effect.provide(Memory.layer())))
