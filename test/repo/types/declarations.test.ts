/** With `declaration: true`, a user can export a value only if some entry point exports each type that it mentions. */
import { afterAll, assert, beforeAll, describe, it } from "@effect/vitest"
import { allSubpaths } from "../api/subpaths.ts"
import { exportEverything, isCommon } from "./exportEverything.ts"
import { UserProject } from "./UserProject.ts"

let project: UserProject
beforeAll(() => {
  project = new UserProject()
})
afterAll(() => project.close())

describe("a user's declaration files", () => {
  for (const [subpath] of allSubpaths().filter(([subpath]) => isCommon(subpath))) {
    it(`can name every type of ${subpath}`, () =>
      assert.deepStrictEqual(project.errorsOf(exportEverything(project, subpath)), []))
  }
})
