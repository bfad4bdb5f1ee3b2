/** Reads the program's arguments, before the parser does. */
import * as Result from "effect/Result"
import { readFileSync } from "node:fs"

/**
 * Splits `run OPTIONS KEY -- COMMAND ARGS…` at the first `--`, so that the parser never reads a word of the command as
 * an option or as the key. For example, `run -- ls x` lacks a key, and does not lock the key `ls`.
 *
 * A key that begins with a dash is written `run OPTIONS -- -KEY -- COMMAND`, which is split at the second `--`. That is
 * unambiguous, because no command begins with a dash. The arguments of other subcommands are not split.
 */
export const splitArguments = (
  argv: ReadonlyArray<string>
): {
  readonly ownArgs: ReadonlyArray<string>
  readonly program: string | undefined
  readonly args: ReadonlyArray<string>
} => {
  const first = argv[0] === "run" ? argv.indexOf("--") : -1
  const at = first >= 0 && argv[first + 1]?.startsWith("-") === true && argv[first + 2] === "--" ? first + 2 : first
  const [program, ...args] = at < 0 ? [] : argv.slice(at + 1)
  return { ownArgs: at < 0 ? argv : argv.slice(0, at), program, args }
}

/**
 * Says why `argv` can't be used, if an argument is not UTF-8. Node has replaced its bytes with U+FFFD, so two files,
 * keys or owners could get the same name. Valid text may have U+FFFD too, but only `/proc` can show that.
 */
export const refusalOfEncoding = (argv: ReadonlyArray<string>): string | undefined => {
  const index = argv.findIndex((argument, index) =>
    argument.includes("\ufffd") && Buffer.from(argument).toString("latin1") !== rawArguments().at(index - argv.length)
  )
  // The message does not quote the argument, which may be a secret.
  return index === -1 ? undefined : `argument ${index + 1} is not valid UTF-8, and Node can't keep such bytes. `
    + "Rename it, or let the command read it from standard input"
}

/** The bytes of this process's arguments, as Latin-1. Without `/proc`, there are none. */
const rawArguments = (): ReadonlyArray<string> =>
  Result.getOrElse(Result.try(() => readFileSync("/proc/self/cmdline", "latin1")), () => "").split("\0").slice(0, -1)
