/** Tests that need root. Other users skip them, also in CI, and `npm run test:faults -- --root` selects their files. */
import { describe } from "@effect/vitest"
import { spawnSync } from "node:child_process"
import { isRoot } from "../../scripts/setup/programs.ts"
import { needsRoot } from "../../scripts/test/skipped.ts"

interface Options {
  readonly concurrent?: boolean
  /** Whether the tests create mount or PID namespaces, which a container may forbid even to root. */
  readonly namespaces?: boolean
}

export const hasNamespaces: boolean = isRoot &&
  spawnSync("unshare", ["--pid", "--fork", "--mount-proc", "true"]).status === 0

export const describeAsRoot = (title: string, { namespaces = false, ...options }: Options, tests: () => void): void => {
  describe.runIf(namespaces ? hasNamespaces : isRoot)(`${title} ${needsRoot}`, options, tests)
}
