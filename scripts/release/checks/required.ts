/**
 * The package is ES modules, and Node can `require` those from CommonJS unless one of them has an `await` at its top.
 */
import { subpaths } from "../../../test/repo/api/subpaths.ts"
import { type Complaints, projectWith } from "./project.ts"

// `testing/vitest` is loaded by vitest.
const entries = subpaths().map(([subpath]) => subpath).filter((subpath) => !subpath.endsWith("/vitest"))

const program = `
import { Effect } from "effect"
import { Lock } from "effect-lock"
import * as Memory from "effect-lock/layers/Memory"
${entries.map((entry) => `require("${entry}")`).join("\n")}
const held: Effect.Effect<string, unknown> = Effect.provide(Lock.guard(Effect.succeed("held"), "k"), Memory.layer())
Effect.runPromise(held).then(console.log)
`

const compilerOptions = { module: "NodeNext", strict: true, skipLibCheck: true, types: ["node"] }

/** A CommonJS program is compiled against the package, and runs on this Node and on the oldest that is supported. */
export const required = async (): Promise<Complaints> => {
  const project = await projectWith("typescript", "@types/node", "node@26.0.0")
  project.write("program.cts", program)
  project.write("tsconfig.json", JSON.stringify({ compilerOptions }))
  await project.succeed("tsc", [])
  const complaints: Array<string> = []
  for (const node of [process.execPath, "node_modules/node/bin/node"]) {
    const { stderr, stdout } = await project.run(node, ["program.cjs"])
    if (stdout + stderr !== "held\n") complaints.push(`${node}: ${stdout}${stderr}`)
  }
  return complaints
}
