import * as Vitest from "effect-lock/testing/vitest"

/** `testLaws` with ten minutes for each law. On a slow machine a law runs again, with longer leases. */
export const testLaws: typeof Vitest.testLaws = (name, environment, options) =>
  Vitest.testLaws(name, environment, { timeout: 600_000, ...options })
