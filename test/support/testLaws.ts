import { describe, it } from "@effect/vitest"
import { Effect } from "effect"
import { BackendLaws } from "effect-lock/testing"
import * as Vitest from "effect-lock/testing/vitest"

/** `testLaws` with as much time for each law as other tests have. On a slow machine a law runs again, with longer leases. */
export const testLaws = (...[name, environment, options]: Parameters<typeof Vitest.testLaws>): Promise<void> =>
  Vitest.testLaws(name, environment, { timeout: 900_000, ...options })

testLaws.skipIf = (isServerMissing: boolean): typeof Vitest.testLaws => isServerMissing ? skipLaws : testLaws

/** Registers the laws as skipped. `testLaws` can't, because it builds the environment to see which laws apply. */
const skipLaws: typeof Vitest.testLaws = async (name, environment, options) => {
  describe.skip(name, () => {
    for (const { check, claim, id } of options?.laws ?? BackendLaws.all) {
      it.live(`${id}: ${claim}`, () => Effect.provideServiceEffect(check, BackendLaws.LawEnvironment, environment))
    }
  })
}
