import { readFileSync } from "node:fs"
import { parseArgs, type ParseArgsOptionsConfig } from "node:util"

/** Prints the script's opening comment and exits: with 2 after a problem, otherwise with 0. */
export const exitWithHelp = (script: string, problem?: string): never => {
  if (problem !== undefined) console.error(`${problem}\n`)
  const [comment = ""] = /^(\/\/.*\n|\/\*\*\n( \*.*\n)+)+/.exec(readFileSync(script, "utf8")) ?? []
  console.log(comment.replaceAll(/^(\/\*\*\n| \*\/\n|\/\/ ?| \* ?)/gm, ""))
  process.exit(problem === undefined ? 0 : 2)
}

/** The script's flags and other arguments. `--help` or an unknown flag prints the script's opening comment. */
export const argumentsOf = <const Options extends ParseArgsOptionsConfig>(
  script: string,
  options: Options,
  allowPositionals = true
) => {
  try {
    const { positionals, values } = parseArgs({ options, allowPositionals })
    return { positionals: positionals as Array<string>, values }
  } catch (error) {
    const wantsHelp = process.argv.includes("--help") || process.argv.includes("-h")
    return exitWithHelp(script, wantsHelp ? undefined : (error as Error).message.replace(/\. To specify.*/s, ""))
  }
}

/** The flags of a script that takes no other arguments. */
export const flagsOf = <const Options extends ParseArgsOptionsConfig>(script: string, options: Options) =>
  argumentsOf(script, options, false).values
