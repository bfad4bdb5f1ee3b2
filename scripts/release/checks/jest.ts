/**
 * The tests of docs/promises.md pass under Jest in a CommonJS project, with that page's set-up and with that of
 * docs/deploying.md: on the oldest Jest that the manual names for each, and on the newest Jest 30.
 */
import { readFileSync } from "node:fs"
import * as path from "node:path"
import { blocksOf, isTest } from "../../../test/support/pages/CodeBlock.ts"
import { type Complaints, projectWith, root } from "./project.ts"

export const jest = async (): Promise<Complaints> => {
  const blocks = blocksIn("docs/promises.md")
  const deploying = blocksIn("docs/deploying.md")
  const complaints: Array<string> = []
  const native = { "package.json": blocks.find(({ info }) => info === "json")!.code }
  const transformed = {
    "package.json": JSON.stringify({ scripts: { test: "jest" } }),
    "jest.config.json": deploying.find(({ info }) => info === "json")!.code,
    "to-cjs.cjs": deploying.find(({ info }) => info === "js jest")!.code
  }
  const setUps = [
    { packages: ["jest@30.4"], files: native },
    { packages: ["jest@30"], files: native },
    { packages: ["jest@29", "esbuild"], files: transformed }
  ]
  for (const { files, packages } of setUps) {
    const project = await projectWith(...packages)
    for (const [name, text] of Object.entries(files)) project.write(name, text)
    project.write("locks.test.js", forJest(blocks.find(isTest)!.code) + furtherTests)
    const { code, stderr } = await project.run("npm", ["test", "--", "--testTimeout=120000"])
    if (code !== 0 || stderr.includes("did not exit")) complaints.push(`${packages.join(" on ")}: ${stderr}`)
  }
  return complaints
}

const blocksIn = (page: string) => blocksOf(page, readFileSync(path.join(root, page), "utf8"))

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
