/**
 * The package's declarations and the examples type-check without `skipLibCheck`, under each TypeScript version of this
 * folder's package.json.
 */
import { cpSync, readFileSync } from "node:fs"
import * as path from "node:path"
import { subpaths } from "../../../test/repo/api/subpaths.ts"
import { type Complaints, type Project, projectWith, root } from "./project.ts"

export const types = async (): Promise<Complaints> => {
  const project = await projectWith("@types/node", ...typesOfOptions)
  project.write("tsconfig.json", JSON.stringify({ compilerOptions, include: ["imports.ts", "examples"] }))
  project.write("imports.ts", subpaths().map(([subpath], i) => `export * as m${i} from "${subpath}"\n`).join(""))
  cpSync(path.join(root, "examples"), path.join(project.folder, "examples"), {
    recursive: true,
    // That example imports the command line's sources, and tests import vitest, which this project lacks.
    filter: (file) => path.basename(file) !== "kill-and-pause" && !file.endsWith(".test.ts")
  })

  const complaints: Array<string> = []
  for (const name of ["typescript5", "typescript6", "typescript7"]) {
    const typescript = path.join(import.meta.dirname, "node_modules", name)
    const { version } = JSON.parse(readFileSync(path.join(typescript, "package.json"), "utf8"))
    const found = await typeErrors(typescript, project)
    complaints.push(...found.map((complaint) => `TypeScript ${version}: ${complaint}`))
  }
  return complaints
}

// -----------------------------------------------------------------------------
// internal
// -----------------------------------------------------------------------------

/** The packages that the declarations and the examples import. The type check reports a missing one. */
const typesOfOptions = [
  "@aws-sdk/client-dynamodb",
  "@aws-sdk/client-s3",
  "@azure/storage-blob",
  "@nats-io/transport-node",
  "fastify",
  "ioredis",
  "mongodb",
  "prom-client",
  "@effect/platform-node",
  "@effect/sql-pg",
  "@effect/sql-sqlite-node"
]

const compilerOptions = {
  module: "nodenext",
  target: "esnext",
  types: ["node"],
  strict: true,
  skipLibCheck: false,
  allowImportingTsExtensions: true,
  noEmit: true
}

/** Errors in other packages' declarations are ignored, unless they stop the compiler. */
const typeErrors = async (typescript: string, project: Project): Promise<Complaints> => {
  const args = [path.join(typescript, "bin/tsc"), "--project", "tsconfig.json", "--pretty", "false"]
  const { code, stderr, stdout } = await project.run(process.execPath, args)
  const errors = stdout.split(/\n(?=\S)/).filter((error) => error.trim() !== "")
  if (code !== 0 && errors.length === 0) return [`tsc ended with ${code}: ${stderr}`]
  return errors.filter((error) => !/^node_modules\/(?!effect-lock\/)\S+ error TS(?!1\d{3}:)/.test(error))
}
