/**
 * Saves what a released version of the Effect 3 package offered in `effect3.md`: its page's programs, its declaration
 * files, and types that compile only if today's package can replace those declarations.
 */
import { globSync, readFileSync, writeFileSync } from "node:fs"
import * as path from "node:path"
import { blocksOf } from "../pages/CodeBlock.ts"
import { released } from "./versions.ts"

type File = readonly [name: string, code: string]

const saved = "effect3.md"

/** Saves the files of a checkout, whose Effect 3 package is built, in the folder of its release. */
export const freeze = (checkout: string, folder: string): void => {
  const dist = path.join(checkout, "effect3/dist")
  const page = readFileSync(path.join(checkout, "docs/effect-3.md"), "utf8")
  const programs = blocksOf("docs/effect-3.md", page).filter(({ info }) => info === "ts effect3")
    .map(({ code }): File => [/^\/\/ (\S+)/.exec(code)![1]!, code])
  const declarations = globSync("**/*.d.ts", { cwd: dist }).sort().map((name): File => [
    `declarations/${name}`,
    readFileSync(path.join(dist, name), "utf8").replace(/^ *\/\*\*[^]*?\*\/\n/gm, "")
  ])
  const sections = [...programs, ...declarations, ["uses.ts", usesOf(dist)]]
    .map(([name, code]) => `## ${name}\n\n\`\`\`\`ts\n${code}\`\`\`\`\n`)
  const title = `# The Effect 3 package of ${path.basename(folder)}\n`
  writeFileSync(path.join(folder, saved), [title, ...sections].join("\n"), { flag: "wx" })
}

/** The saved files of all versions, each in a directory that is named after its version. */
export const frozenFiles = (): ReadonlyArray<File> =>
  released(saved).flatMap(([version, folder]) => {
    const sections = readFileSync(path.join(folder, saved), "utf8").matchAll(/^## (\S+)\n\n````ts\n([^]*?)^````$/gm)
    return [...sections].map(([, name, code]): File => [`${version}/${name}`, code!])
  })

/** Each value must fit its old type. Users also write objects of the types, so an old object must fit the new type. */
const usesOf = (dist: string): string => {
  const { exports, name } = JSON.parse(readFileSync(path.join(dist, "package.json"), "utf8"))
  const uses = Object.entries<{ readonly require?: string }>(exports).flatMap(([subpath, { require: file }]) => {
    if (file === undefined) return []
    const now = `import("${path.posix.join(name, subpath)}")`
    const old = `import("./${path.posix.join("declarations", file)}")`
    return [
      `Fits<typeof ${now}, typeof ${old}>`,
      ...typesIn(path.join(dist, file)).flatMap((type) => [
        `Fits<${old}.${type}, ${now}.${type}>`,
        `Fits<keyof ${old}.${type}, keyof ${now}.${type}>`
      ])
    ]
  })
  return `type Fits<A extends B, B> = A\n\nexport type Uses = [\n  ${uses.join(",\n  ")}\n]\n`
}

/** The interfaces and type aliases without parameters that a module exports. */
const typesIn = (module: string): ReadonlyArray<string> => {
  const text = readFileSync(module.replace(/\.js$/, ".d.ts"), "utf8")
  const reexported = text.match(/(?<=^export \* from ")[^"]+/gm) ?? []
  return [
    ...text.match(/(?<=^export (?:interface|type) )\w+(?= )/gm) ?? [],
    ...reexported.flatMap((file) => typesIn(path.join(path.dirname(module), file)))
  ]
}
