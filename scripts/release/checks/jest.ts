/**
 * The tests of docs/promises.md pass under Jest in a CommonJS project, with the set-up that the page gives: on the oldest
 * Jest and Node that it names, and on the newest Jest 30 with this Node.
 */
import { readFileSync } from "node:fs"
import * as path from "node:path"
import { blocksOf, isTest } from "../../../test/support/pages/CodeBlock.ts"
import { type Complaints, projectWith, root } from "./project.ts"

export const jest = async (): Promise<Complaints> => {
  const blocks = blocksOf("docs/promises.md", readFileSync(path.join(root, "docs/promises.md"), "utf8"))
  const complaints: Array<string> = []
  for (const packages of [["jest@30.4", "node@24.9.0"], ["jest@30"]]) {
    const project = await projectWith(...packages)
    project.write("package.json", blocks.find(({ info }) => info === "json")!.code)
    project.write("locks.test.js", forJest(blocks.find(isTest)!.code) + furtherTests)
    const { code, stderr } = await project.run("npm", ["test", "--", "--testTimeout=120000"])
    if (code !== 0 || stderr.includes("did not exit")) complaints.push(`${packages.join(" on ")}: ${stderr}`)
  }
  return complaints
}

const forJest = (code: string): string =>
  code.replace(/^import .* from "vitest"$/m, "")
    .replaceAll(/\bvi\./g, "jest.")
    .replaceAll(/^import (?:\* as )?(.*) from (.*)/gm, "const $1 = require($2)")

const furtherTests = `
test("a wait ends and a lease is renewed under fake timers, and a wait ends after them", async () => {
  const locks = require("effect-lock/promises/fromUrl").fromUrl("memory:")
  const waitFor = (wait) => locks.withLock("k", { wait }, () => {}).catch((error) => error.reason)
  jest.useFakeTimers()
  const lock = await acquire(locks, "k")
  const waiter = waitFor("1m")
  await jest.advanceTimersByTimeAsync(61_000)
  expect(await waiter).toBe("WaitOver")
  jest.useRealTimers()
  expect(await waitFor(1)).toBe("WaitOver")
  await lock.release()
  await locks.close()
})
`
