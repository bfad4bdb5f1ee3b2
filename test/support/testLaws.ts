import * as Vitest from "effect-lock/testing/vitest"

/** `testLaws` with as much time for each law as other tests have. On a slow machine a law runs again, with longer leases. */
export const testLaws: typeof Vitest.testLaws = (name, environment, options) =>
  Vitest.testLaws(name, environment, { timeout: 900_000, ...options })
