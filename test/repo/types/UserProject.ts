/** A user's project: the settings of `tsc --init`, and the package's declarations installed in `node_modules`. */
import { execFileSync } from "node:child_process"
import { copyFileSync, cpSync, mkdirSync, mkdtempSync, rmSync, writeFileSync } from "node:fs"
import * as path from "node:path"
import type { API, Project, Snapshot } from "typescript/sync"
import { startCompiler } from "../compiler.ts"

const root = path.join(import.meta.dirname, "../../..")

const tsc = (cwd: string, ...args: ReadonlyArray<string>) =>
  execFileSync(process.execPath, [path.join(root, "node_modules/typescript/bin/tsc"), ...args], { cwd })

const writeDeclarations = (folder: string) =>
  process.env["EFFECT_LOCK_BUILT"] === undefined
    ? tsc(root, "-p", "tsconfig.build.json", "--noCheck", "--outDir", folder)
    : cpSync(path.join(root, "dist"), folder, { recursive: true, filter: (file) => !/\.(m?js|map)$/.test(file) })

export class UserProject {
  private readonly folder: string
  /** All compilations share one compiler, which therefore parses Effect's declarations only once. */
  private readonly compiler: API
  private snapshot: Snapshot
  private openProjects: Array<string> = []

  constructor() {
    // Effect and the drivers are found in the repository's `node_modules`.
    mkdirSync(path.join(root, ".tmp"), { recursive: true })
    this.folder = mkdtempSync(path.join(root, ".tmp/user-"))
    const installed = path.join(this.folder, "node_modules/effect-lock")
    writeDeclarations(path.join(installed, "dist"))
    copyFileSync(path.join(root, "package.json"), path.join(installed, "package.json"))
    writeFileSync(path.join(this.folder, "package.json"), JSON.stringify({ type: "module" }))
    tsc(this.folder, "--init")
    this.compiler = startCompiler({ cwd: this.folder })
    this.snapshot = this.compiler.createSnapshot()
  }

  /** Compiles only these files, because another file's imports could load a type that they fail to load. */
  compile<A>(files: Readonly<Record<string, string>>, use: (project: Project) => A): A {
    const folder = mkdtempSync(path.join(this.folder, "program-"))
    for (const [name, code] of Object.entries(files)) writeFileSync(path.join(folder, name), code)
    const config = path.join(folder, "tsconfig.json")
    const compilerOptions = { declaration: true, lib: ["esnext"], types: ["node"] }
    writeFileSync(config, JSON.stringify({ extends: "../tsconfig.json", compilerOptions, files: Object.keys(files) }))
    using previous = this.snapshot
    this.snapshot = previous.update({ openProjects: [config], closeProjects: this.openProjects })
    this.openProjects = [config]
    return use(this.snapshot.getConfiguredProject(config)!)
  }

  /** The errors from checking these files and emitting their declarations, each with its line of code. */
  errorsOf(files: Readonly<Record<string, string>>): ReadonlyArray<string> {
    return this.compile(files, ({ parsedCommandLine, program }) =>
      parsedCommandLine.fileNames.flatMap((file) =>
        [
          ...program.getSyntacticDiagnostics(file),
          ...program.getSemanticDiagnostics(file),
          ...program.getDeclarationDiagnostics(file)
        ].map(({ pos, text }) => `${text} At: ${files[path.basename(file)]!.slice(pos).split("\n", 1)[0]}`)
      ))
  }

  close(): void {
    this.compiler.close()
    rmSync(this.folder, { recursive: true, force: true })
  }
}
