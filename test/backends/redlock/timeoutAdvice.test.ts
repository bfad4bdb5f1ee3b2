import { assert, it } from "@effect/vitest"
import { Duration } from "effect"
import { closed, timedOut } from "../../../src/backends/redis/errors.ts"
import { notReached } from "../../../src/backends/redlock/errors.ts"
import { withTimeoutAdvice } from "../../../src/backends/support/budget.ts"
import type { BackendReason } from "../../../src/LockError.ts"

const detailOf = (reason: BackendReason): string =>
  withTimeoutAdvice(notReached(3, 2, [{ node: "a", reason }, { node: "b", reason: closed("b") }]), "Advice").detail

it("a missed quorum gets the advice for timeouts only if a node's connection or request has timed out", () => {
  for (const isSent of [false, true]) assert.match(detailOf(timedOut("a", Duration.seconds(1), isSent)), /\. Advice$/)
  assert.notInclude(detailOf(closed("a")), "Advice")
})
