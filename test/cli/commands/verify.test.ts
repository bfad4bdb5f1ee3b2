/** What `verify` prints of a law, of its progress, and at its end. */
import { assert, it } from "@effect/vitest"
import { Effect, Fiber, Stream } from "effect"
import { LockBackendError, Unreachable } from "effect-lock"
import * as Memory from "effect-lock/layers/Memory"
import { BackendLaws } from "effect-lock/testing"
import { TestClock } from "effect/testing"
import { vi } from "vitest"
import { linesOf, report } from "../../../src/cli/commands/verify.ts"
import type { Verification } from "../../../src/cli/verify/verification.ts"

const law = { ...BackendLaws.all[0]!, id: "a/law", claim: "its claim" }
const violation = new BackendLaws.LawViolation({ law: law.id, expected: "this", found: "that" })

it("verify prints each violation that was excused, whether the law was kept in the end or not", () => {
  const excused = ["first", "second"]
  const lines = ["EXCUSED a/law: its claim\n        first", "EXCUSED a/law: its claim\n        second"]
  assert.deepStrictEqual(linesOf({ _tag: "Kept", law }, false), [])
  assert.deepStrictEqual(linesOf({ _tag: "Kept", law, excused }, false), lines)
  assert.deepStrictEqual(
    linesOf({ _tag: "Broken", law, violation, excused }, false),
    [...lines, `BROKEN a/law: its claim\n       ${violation.message}`]
  )
  assert.deepStrictEqual(
    linesOf({ _tag: "Kept", law, excused }, true).map((line) => JSON.parse(line)),
    [{ law: "a/law", claim: "its claim", finding: "Kept", excused }]
  )
})

const output = { print: vi.fn(), printError: vi.fn(), printLine: vi.fn() }

const reportOf = Effect.fnUntraced(
  function*(findings: Verification["findings"], { json = false, persists = true } = {}) {
    vi.clearAllMocks()
    const memory = yield* Memory.make()
    const backend = persists ? memory : { ...memory, findHandle: undefined }
    yield* report({ backend, findings, isRateLimited: false, total: 2 }, { json, shown: "a://server" }, output)
  }
)

it.effect.each([false, true])(
  "without a terminal, verify shows progress during a long test (json: %s)",
  (json) =>
    Effect.gen(function*() {
      const findings = Stream.concat(Stream.succeed({ _tag: "Kept", law } as const), Stream.never)
      const fiber = yield* Effect.forkChild(reportOf(findings, { json }))
      for (let round = 0; round < 3; round++) {
        yield* TestClock.adjust("30 seconds")
        assert.deepStrictEqual(output.printError.mock.lastCall, ["1 of 2 laws checked"])
        vi.clearAllMocks()
      }
      yield* Fiber.interrupt(fiber)
    })
)

it.effect.each([false, true])(
  "the summary says whether persistent locks are supported (%s)",
  (persists) =>
    Effect.gen(function*() {
      yield* reportOf(Stream.empty, { json: true, persists })
      const summary = JSON.parse(output.printLine.mock.lastCall![0])
      assert.hasAllKeys(summary, ["backend", "promises", "Kept", "Broken", "Inapplicable", "Skipped"])
      assert.include(summary.promises, `persistent locks are ${persists ? "" : "not "}supported`)
    })
)

it.effect("verify succeeds if a law is skipped, and names the law and the reason", () =>
  Effect.gen(function*() {
    const findings = Stream.make({ _tag: "Kept", law } as const, { _tag: "Skipped", law, reason: "denied" } as const)
    const lines = () => output.printLine.mock.calls.map(([line]) => line)
    yield* reportOf(findings)
    assert.deepStrictEqual(lines().slice(0, 2), [
      "SKIPPED a/law: its claim\n        denied",
      "a://server keeps 1 laws, breaks 0; 0 don't apply; 1 skipped for a missing permission"
    ])
    yield* reportOf(findings, { json: true })
    const [, skipped, summary] = lines().map((line) => JSON.parse(line))
    assert.deepStrictEqual(skipped, { law: "a/law", claim: "its claim", finding: "Skipped", why: "denied" })
    assert.include(summary, { Kept: 1, Broken: 0, Inapplicable: 0, Skipped: 1 })
  }))

it.effect("an outage after a broken law keeps the exit code 1", () =>
  Effect.gen(function*() {
    const outage = new LockBackendError({
      backend: "a",
      operation: "acquire",
      reason: new Unreachable({ detail: "down" })
    })
    const errorAfter = (finding: BackendLaws.Finding) =>
      Effect.flip(reportOf(Stream.concat(Stream.succeed(finding), Stream.fail(outage))))
    assert.strictEqual(yield* errorAfter({ _tag: "Kept", law }), outage)
    const error = yield* errorAfter({ _tag: "Broken", law, violation })
    assert.propertyVal(error, "code", 1)
    assert.include(error.message, outage.message)
  }))
