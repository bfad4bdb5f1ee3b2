/** Keeps each saved program, and each use of a type, only in the newest released version that has it. */
import { existsSync, readFileSync, writeFileSync } from "node:fs"
import * as path from "node:path"

/** Rewrites `programs.md` and `uses.md` in the folders of the versions, which are given oldest first. */
export const removeDuplicates = (folders: ReadonlyArray<string>): void => {
  for (const [name, filter] of [["programs.md", newPrograms], ["uses.md", newUses]] as const) {
    const seen = new Set<string>()
    const isNew: IsNew = (...parts) => {
      const key = parts.join("\0")
      if (seen.has(key)) return false
      seen.add(key)
      return true
    }
    for (const file of folders.toReversed().map((folder) => path.join(folder, name)).filter(existsSync)) {
      const [heading, ...sections] = readFileSync(file, "utf8").split(/\n(?=## \S+\n\n````)/)
      writeFileSync(file, [heading, ...filter(sections, isNew)].join("\n"))
    }
  }
}

// -----------------------------------------------------------------------------
// internal
// -----------------------------------------------------------------------------

/** Whether no earlier call had the same arguments. */
type IsNew = (...parts: ReadonlyArray<string>) => boolean

const titleOf = (section: string): string => section.slice("## ".length, section.indexOf("\n"))

const newPrograms = (sections: ReadonlyArray<string>, isNew: IsNew): ReadonlyArray<string> => {
  // The files of an example import each other by name, so they count as one program, with their titles.
  const isExample = (section: string) => titleOf(section).startsWith("examples/")
  const programs = Map.groupBy(sections, (section) => isExample(section) ? path.dirname(titleOf(section)) : section)
  const contentOf = (section: string) => isExample(section) ? section : section.slice(section.indexOf("\n"))
  // The README's blocks all stay, because the tests find its first program and the command for it by their order.
  return [...programs.values()]
    .filter((files) => isNew(...files.map(contentOf)) || titleOf(files[0]!).startsWith("README.md:"))
    .flat()
}

const usePattern = /\n^type \$.* = \[\n[^]*?^\]\n/gm
const importPattern = /^import type \{([^}]*)\} from "(.*)"\n/gm

const newUses = (sections: ReadonlyArray<string>, isNew: IsNew): ReadonlyArray<string> =>
  sections.flatMap((section) => {
    const imports = section.match(importPattern)?.join("") ?? ""
    // The same text is another use if one of its names comes from another module.
    const rest = section.replace(usePattern, (use) => isNew(titleOf(section), use, importsFor(use, imports)) ? use : "")
    const uses = rest.match(usePattern)
    return uses === null ? [] : [rest.replace(imports, () => importsFor(uses.join(""), imports))]
  })

/** Reduces import statements to the names that `code` mentions. */
const importsFor = (code: string, imports: string): string => {
  const mentioned = new Set(code.match(/(?<![\w.$"])\w+/g))
  return imports.replace(importPattern, (_, list: string, module: string) => {
    const names = list.split(",").map((name) => name.trim()).filter((name) => mentioned.has(name))
    return names.length === 0 ? "" : `import type {\n  ${names.join(",\n  ")}\n} from "${module}"\n`
  })
}
