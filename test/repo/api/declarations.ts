/**
 * Every export with its type and comment, from the declarations that the compiler emits. dprint lays them out and the
 * parser finds them, so no second compiler is needed.
 */
import { execFileSync } from "node:child_process"
import { globSync, mkdirSync, mkdtempSync, readFileSync, rmSync, writeFileSync } from "node:fs"
import * as path from "node:path"
import type { Comment, Declaration, Directive, Statement } from "oxc-parser"
import { parseSync } from "oxc-parser"
import { waitingOptions } from "../../../src/LockOptions.ts"
import { subpaths } from "./subpaths.ts"

const root = path.join(import.meta.dirname, "../../..")

/** One export. */
export interface Export {
  /** As it is imported: a module may export a name under another one. */
  readonly name: string
  readonly signature: string
  /** Its comment, as markdown. */
  readonly comment: string
}

/** A module of `src`, or a namespace. */
export interface Module {
  readonly exports: ReadonlyMap<string, Export>
  /** `export * as name from "./file.ts"`: name and file. */
  readonly namespaces: ReadonlyMap<string, string>
}

/** The declarations of every module that a subpath of the package leads to. */
export const declarations = (): ReadonlyMap<string, Module> => {
  mkdirSync(path.join(root, ".tmp"), { recursive: true })
  const folder = mkdtempSync(path.join(root, ".tmp/declarations-"))
  try {
    emit(folder)
    const modules = new Map<string, Module>()
    const load = (file: string): Module => {
      const known = modules.get(file)
      if (known !== undefined) return known
      const module = read(folder, file, load)
      modules.set(file, module)
      return module
    }
    for (const [, file] of subpaths()) load(path.posix.relative("src", path.posix.normalize(file)))
    return modules
  } finally {
    rmSync(folder, { recursive: true, force: true })
  }
}

/** The exports of each subpath. A member of a namespace is named `Namespace.member`. */
export const published = (
  modules: ReadonlyMap<string, Module>
): ReadonlyArray<readonly [subpath: string, exports: ReadonlyArray<readonly [name: string, item: Export]>]> =>
  subpaths().map(([subpath, entry]) => {
    const { exports, namespaces } = modules.get(path.posix.relative("src", path.posix.normalize(entry)))!
    const nested = [...namespaces].flatMap(([namespace, file]) =>
      [...modules.get(file)!.exports].map(([name, item]) => [`${namespace}.${name}`, item] as const)
    )
    return [subpath, [...exports, ...nested].sort(([a], [b]) => a < b ? -1 : 1)]
  })

const onlyType = "// Only the type is exported."

/** Whether the export with this signature exists at run time. */
export const isValue = (signature: string): boolean =>
  /^ *(const|function|class) /m.test(signature) && !signature.includes(onlyType)

/** The text of `test/repo/api.d.txt`: every export with its type, so that a changed type shows in a diff. */
export const signatures = (modules = declarations()): string =>
  published(modules).flatMap(([subpath, exports]) => [
    subpath,
    ...exports.flatMap(([name, { signature }]) => ["", name, signature.replace(/^(?=.)/gm, "  ")]),
    ""
  ]).join("\n")

// -----------------------------------------------------------------------------
// internal
// -----------------------------------------------------------------------------

/** Spells out a private type, so that the listing shows which options a public type omits. */
const withWaitingOptions = (text: string): string =>
  text.replace(/(?<=Omit<\w+, )WaitingOption\b/g, waitingOptions.map((name) => `"${name}"`).join(" | "))

const emit = (folder: string): void => {
  const run = (cwd: string, program: string, ...args: ReadonlyArray<string>) =>
    execFileSync(process.execPath, [path.join(root, "node_modules", program), ...args], { cwd, stdio: "pipe" })
  // The build checks the types, which would double the time here.
  const options = ["--noCheck", "--declarationMap", "false", "--outDir", folder]
  run(root, "typescript/bin/tsc", "-p", "tsconfig.build.json", ...options)
  // Before the layout, so that moving an internal file changes neither a name nor a line break.
  for (const file of globSync("**/*.d.ts", { cwd: folder }).map((file) => path.join(folder, file))) {
    writeFileSync(file, withWaitingOptions(readFileSync(file, "utf8").replace(/import\("\.[^"]*"\)\./g, "")))
  }
  // For the width of a page.
  const config = JSON.parse(readFileSync(path.join(root, "dprint.json"), "utf8"))
  const plugins = config.plugins.map((plugin: string) => path.join(root, plugin))
  const ours = { ...config, lineWidth: 72, includes: ["**/*.d.ts"], excludes: [], plugins }
  writeFileSync(path.join(folder, "dprint.json"), JSON.stringify(ours))
  run(folder, "dprint/bin.cjs", "fmt")
}

const read = (folder: string, file: string, load: (file: string) => Module): Module => {
  const text = readFileSync(path.join(folder, file.replace(/\.ts$/, ".d.ts")), "utf8")
  const { comments, program } = parseSync("module.d.ts", text)
  const declared = new Declared(text, comments.filter(({ type, value }) => type === "Block" && value.startsWith("*")))
  const exports = new Map<string, Export>()
  const namespaces = new Map<string, string>()
  const fileOf = (specifier: string) => path.posix.join(path.posix.dirname(file), specifier)
  for (const statement of program.body) {
    if (statement.type === "ExportAllDeclaration") {
      const target = fileOf(statement.source.value)
      if (statement.exported !== null) {
        load(target)
        namespaces.set(nameOf(statement.exported), target)
        continue
      }
      for (const [name, item] of load(target).exports) exports.set(name, item)
    } else if (statement.type !== "ExportNamedDeclaration") {
      declared.add(statement, statement.start)
    } else if (statement.declaration !== null) {
      const name = declared.add(statement.declaration, statement.start)
      if (name !== undefined) exports.set(name, declared.get(name)!)
    } else {
      for (const { exported, exportKind, local, start } of statement.specifiers) {
        const [name, source] = [nameOf(exported), statement.source?.value]
        const item = source === undefined
          ? declared.get(nameOf(local))
          : load(fileOf(source)).exports.get(nameOf(local))
        if (item === undefined) continue
        const renamed = item.signature.replace(new RegExp(`\\b${item.name}\\b`), name)
        const hidesValue = [statement.exportKind, exportKind].includes("type") && isValue(renamed)
        const signature = hidesValue ? `${onlyType}\n${renamed}` : renamed
        exports.set(name, { ...item, name, signature, comment: declared.commentBefore(start) || item.comment })
      }
    }
  }
  return { exports, namespaces }
}

const nameOf = (node: { readonly type: string; readonly name?: string; readonly value?: string }): string =>
  node.name ?? node.value ?? ""

const markdown = (comment: string) => comment.split("\n").map((line) => line.replace(/^\s*\*+ ?/, "")).join("\n").trim()

/** What one file declares, exported or not. */
class Declared {
  private readonly items = new Map<string, Export>()
  /** A declaration file has a class's base as a separate constant. The listing puts it back in place. */
  private readonly bases = new Map<string, string>()

  private readonly text: string
  private readonly comments: ReadonlyArray<Comment>

  constructor(text: string, comments: ReadonlyArray<Comment>) {
    this.text = text
    this.comments = comments
  }

  get(name: string): Export | undefined {
    return this.items.get(name)
  }

  /** Records a declaration, and returns its name. */
  add(node: Statement | Directive | Declaration, start: number): string | undefined {
    const target = node.type === "VariableDeclaration" ? node.declarations[0] : node
    if (target === undefined || !("id" in target) || target.id === null || !("name" in target.id)) return undefined
    const name = target.id.name
    if (typeof name !== "string") return undefined
    const type = "typeAnnotation" in target.id ? target.id.typeAnnotation?.typeAnnotation : undefined
    if (name.endsWith("_base") && type !== undefined) this.bases.set(name, this.bare(type))
    const own = this.bare(node).replace(/\b\w+_base\b/g, (base) => this.bases.get(base) ?? base)
    // An overload, or a type and a value of one name.
    const before = this.items.get(name)
    this.items.set(name, {
      name,
      signature: before === undefined ? own : `${before.signature}\n${own}`,
      comment: this.commentBefore(start) || (before?.comment ?? "")
    })
    return name
  }

  commentBefore(start: number): string {
    const found = this.comments.findLast(({ end }) => end <= start)
    return found === undefined || this.text.slice(found.end, start).trim() !== "" ? "" : markdown(found.value)
  }

  /** Without the comments inside. */
  private bare({ end, start }: { readonly start: number; readonly end: number }): string {
    return this.comments.filter((comment) => comment.start >= start && comment.end <= end)
      .reduceRight(
        (code, comment) => code.slice(0, comment.start - start).replace(/\n *$/, "") + code.slice(comment.end - start),
        this.text.slice(start, end)
      )
      .replace(/^(export )?(declare )?/, "")
      .replace(/;?\s*$/, "")
      .replace(/import\("effect\/(\w+)"\)/g, "$1")
  }
}
