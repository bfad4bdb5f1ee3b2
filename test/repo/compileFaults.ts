/**
 * Finds what would make a mutant fail for the wrong reason: a syntax error, or a name that does not exist. Other type
 * errors don't count, because a mutant is wrong on purpose.
 */
import { lauxlib, lua, type Prototype, to_jsstring, to_luastring } from "fengari"
import * as path from "node:path"
import { createFileSystemLayer } from "typescript/fs"
import type { Diagnostic } from "typescript/sync"
import { startCompiler } from "./compiler.ts"

/** A changed file of TypeScript. */
export interface ChangedFile {
  /** From the root. */
  readonly file: string
  readonly text: string
  /** The part of the text that is new. */
  readonly replace: string
}

/** TypeScript's codes for a name that is not declared, or not yet. */
const unknownName = new Set([2304, 2448, 2552, 2662, 2663, 18004])

// A change may also undo a narrowing further down, so only the members that it names itself count.
const isUnknownMember = ({ text }: Diagnostic, replace: string): boolean => {
  const member = /^Property '(.+?)' does not exist on type '(?!never')/.exec(text)?.[1]
  return member !== undefined && replace.split(/[^\w#$]+/).includes(member)
}

/** The faults of each file. One compiler reads them all, each as if it lay beside its original. */
export const faultsOfFiles = (root: string, files: ReadonlyArray<ChangedFile>): Array<ReadonlyArray<string>> => {
  const at = (file: string) => path.join(root, file).replaceAll(path.sep, "/")
  const names = files.map(({ file }, index) => at(file.replace(/\.ts$/, `.mutant${index}.ts`)))
  const config = at("tsconfig.mutants.json")
  const texts = new Map(files.map(({ text }, index) => [names[index]!, text]))
  texts.set(config, JSON.stringify({ extends: "./tsconfig.json", include: [], files: names }))
  const api = startCompiler({ cwd: root })
  try {
    const snapshot = api.createSnapshot({ openProjects: [config], fileSystem: createFileSystemLayer([...texts]) })
    const { program } = snapshot.getConfiguredProject(config)!
    return files.map(({ file, replace }, index) =>
      [
        ...program.getSyntacticDiagnostics(names[index]),
        ...program.getSemanticDiagnostics(names[index]).filter((each) =>
          unknownName.has(each.code) || isUnknownMember(each, replace)
        )
      ].map(({ text }) => `${file}: ${text}`)
    )
  } finally {
    api.close()
  }
}

const globalsOfRedis = new Set(
  "ARGV KEYS cjson error ipairs math next pairs pcall redis select string table tonumber tostring type unpack".split(
    " "
  )
)

/** Lua's instruction `GETTABUP`. On the upvalue `_ENV` it reads a global. */
const readFromUpvalue = 6

const globalsOf = ({ code, k, p, upvalues }: Prototype): ReadonlyArray<string> => [
  ...code.flatMap(({ B, C, opcode }) =>
    opcode === readFromUpvalue && to_jsstring(upvalues[B]!.name.getstr()) === "_ENV"
      ? [k[C & 0xff]!.jsstring()]
      : []
  ),
  ...p.flatMap(globalsOf)
]

/** The faults of a Lua script. */
export const faultsOfScript = (name: string, text: string): ReadonlyArray<string> => {
  const state = lauxlib.luaL_newstate()
  if (lauxlib.luaL_loadstring(state, to_luastring(text)) !== lua.LUA_OK) {
    return [`the script ${name}: ${lua.lua_tojsstring(state, -1)}`]
  }
  const unknown = globalsOf(lua.lua_topointer(state, -1).p).filter((each) => !globalsOfRedis.has(each))
  return [...new Set(unknown)].map((each) => `the script ${name}: Cannot find name '${each}'.`)
}
