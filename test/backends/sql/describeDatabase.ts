import { describe } from "@effect/vitest"

/**
 * The tests of one database. They run one at a time, because some read or change the state of the whole server, but side
 * by side with those of the other databases.
 */
export const describeDatabase = (name: string, isInstalled: boolean, tests: () => void): void => {
  describe.skipIf(!isInstalled)(name, { concurrent: true }, () => {
    describe("in order", { concurrent: false }, tests)
  })
}
