import { assert, it } from "@effect/vitest"
import { Duration } from "effect"
import { LockContended } from "effect-lock"
import { codes, toCommandLineError } from "../../../src/cli/output/exitCodes.ts"

it("a command that gives up names the outage that followed its last refusal", () => {
  const refusal = { key: "k", reason: "WaitOver", attempts: 1, waited: Duration.seconds(5), holders: [] } as const
  const reported = toCommandLineError(new LockContended({ ...refusal, detail: "The server failed" }), [])
  assert.deepInclude(reported, { code: codes.waitOver })
  assert.include("text" in reported ? reported.text : "", "The server failed")
})
