/** Lists the mutants that Stryker generates, and draws samples of them. */
import { Instrumenter } from "@stryker-mutator/instrumenter"
import { hash } from "node:crypto"
import { globSync, readFileSync } from "node:fs"
import * as path from "node:path"

export interface Mutant {
  readonly file: string
  /** The replaced code, as Stryker's option `mutate` takes it: lines count from 1, and columns from 0. */
  readonly range: string
  readonly line: number
  readonly original: string
  readonly replacement: string
  /** Identifies the mutant by its text, so it stays the same in a commit in which its line has moved. */
  readonly name: string
}

/** The mutants of the files of `src` that have a word in their path. A word may end in lines, as in `grant.ts:20-40`. */
export const mutantsOf = async (repository: string, words: ReadonlyArray<string>): Promise<Array<Mutant>> => {
  const choices = words.map(chooses)
  const mutants: Array<Mutant> = []
  for (const file of globSync("src/**/*.ts", { cwd: repository }).map((f) => f.replaceAll(path.sep, "/")).sort()) {
    if (!words.some((word) => file.includes(parseWord(word).part))) continue
    const ofFile = await mutantsOfFile(file, readFileSync(path.join(repository, file), "utf8"))
    mutants.push(...ofFile.filter((mutant) => choices.some((isChosen) => isChosen(mutant))))
  }
  return mutants
}

/** Returns whether a mutant is in the files and lines that `word` names. */
export const chooses = (word: string): (mutant: Mutant) => boolean => {
  const { first, last, part } = parseWord(word)
  return ({ file, line }) => file.includes(part) && first <= line && line <= last
}

/** Draws `size` mutants, and keeps their order. The same seed draws the same mutants. */
export const sampleOf = (mutants: ReadonlyArray<Mutant>, size: number, seed: string): Array<Mutant> => {
  const lotOf = ({ name }: Mutant) => hash("sha256", `${seed} ${name}`)
  const drawn = new Set(mutants.map(lotOf).sort().slice(0, size))
  return mutants.filter((mutant) => drawn.has(lotOf(mutant)))
}

export const describe = ({ file, line, original, replacement }: Mutant): string =>
  `${file}:${line}  ${shorten(original)}  =>  ${shorten(replacement)}`

const parseWord = (word: string) => {
  const [, part = "", first, last] = /^(?:\.\/)?(.*?)(?::(\d+)(?:-(\d+))?)?$/.exec(word)!
  return { part, first: Number(first ?? 1), last: Number(last ?? first ?? Infinity) }
}

const shorten = (code: string): string => code.replaceAll(/\s+/g, " ").replace(/^(.{100}).+/, "$1…")

const silent = { debug() {}, info() {}, warn() {}, isDebugEnabled: () => false }

const mutantsOfFile = async (file: string, content: string): Promise<Array<Mutant>> => {
  const { mutants } = await new Instrumenter(silent as never).instrument(
    [{ name: file, content, mutate: true }],
    { plugins: null, excludedMutations: [], ignorers: [] }
  )
  const lineStarts = [0, ...Array.from(content.matchAll(/\n/g), ({ index }) => index + 1)]
  const counts = new Map<string, number>()
  return mutants.map(({ location: { end, start }, replacement }) => {
    const original = content.slice(lineStarts[start.line]! + start.column, lineStarts[end.line]! + end.column)
    const text = `${file} ${original} ${replacement}`
    counts.set(text, (counts.get(text) ?? 0) + 1)
    const range = `${file}:${start.line + 1}:${start.column}-${end.line + 1}:${end.column}`
    return { file, range, line: start.line + 1, original, replacement, name: `${text} ${counts.get(text)}` }
  })
}
