/** The repository's configuration, with only the unit tests, in an order in which a mutant soon meets its test. */
import { defineConfig, type TestProjectInlineConfiguration } from "vitest/config"
import { BaseSequencer, type TestSpecification } from "vitest/node"
import config from "../../vitest.config.ts"
import { root } from "../setup/dependencies.mjs"
import { filesOf, kindOf, nameOf } from "../test/kinds.ts"

const words = (process.env["EFFECT_LOCK_MUTANT_TESTS"] ?? "").split(",")
const wanted = new Set(words.flatMap((word) => filesOf("test:unit", word)).filter((file) => kindOf(file) === "unit"))
const others = filesOf("test:full").filter((file) => !wanted.has(file))

const projects = (config.test!.projects as Array<TestProjectInlineConfiguration>).map((project) => ({
  ...project,
  test: { ...project.test, exclude: [...project.test?.exclude ?? [], ...others] }
}))

/** Starts with the tests of the mutated subject. Among them, vitest starts with those that failed in their last run. */
class SubjectFirst extends BaseSequencer {
  override async sort(files: Array<TestSpecification>): Promise<Array<TestSpecification>> {
    const isOfJob = process.env["EFFECT_LOCK_MUTATED_FILE"]?.includes("/job/") === true
    const subject = isOfJob ? /^test\/(Job|internal\/job)/ : /^test\/(Lock|Lease|Permits|internal\/lock)/
    const rank = ({ moduleId, project }: TestSpecification) => {
      // Each isolated file needs a new process, which is slow.
      if (project.config.isolate) return 2
      return subject.test(nameOf(moduleId)) ? 0 : 1
    }
    return (await super.sort(files)).sort((a, b) => rank(a) - rank(b))
  }
}

export default defineConfig({
  ...config,
  root,
  cacheDir: ".vite",
  test: {
    ...config.test,
    projects,
    setupFiles: ["scripts/mutants/hangs.ts", ...[config.test!.setupFiles ?? []].flat()],
    sequence: { sequencer: SubjectFirst },
    maxWorkers: 1
  }
})
