/** vitest's global set-up: installs the released versions that the chosen test files can use. */
import type { TestProject } from "vitest/node"
import { type Choice, installReleasedVersions } from "../setup/releasedVersions.ts"
import { type Kind, kindOf } from "./kinds.ts"

export const setup = (project: TestProject): void => {
  installFor(project.vitest.state.getPaths())
  project.onTestsRerun((specifications) => installFor(specifications.map(({ moduleId }) => moduleId)))
}

const neededBy: Readonly<Partial<Record<Kind, Choice>>> = {
  full: "all",
  stress: "all",
  integration: "all",
  live: process.env["EFFECT_LOCK_RELEASED"] as Choice | undefined ?? "all",
  released: "latest"
}

const installFor = (files: ReadonlyArray<string>): void => {
  const withStores = process.env["EFFECT_LOCK_FULL"] === "1"
  for (const choice of new Set(files.flatMap((file) => neededBy[kindOf(file)] ?? []))) {
    installReleasedVersions(choice, { withStores })
  }
}
