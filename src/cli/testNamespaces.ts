/** `verify` and `drill` use namespaces of their own, so that they never touch an application's locks. */
import { randomBytes } from "node:crypto"
import { codes, CommandLineError, type Ended } from "./output/exitCodes.ts"

type Subcommand = "verify" | "drill"

const prefixOf = (subcommand: Subcommand): string => `effect-lock-${subcommand}-`

/** A random namespace for one run. */
export const freshNamespace = (subcommand: Subcommand): string =>
  `${prefixOf(subcommand)}${randomBytes(6).toString("hex")}`

/** Adds the namespaces to an error about permissions, which may be correct for the application's own namespace. */
export const withNeededNamespaces =
  (subcommand: Subcommand) => (error: CommandLineError | Ended): CommandLineError | Ended => {
    if (error._tag === "Ended" || error.code !== codes.unauthorized) return error
    const advice = `${subcommand} does not use your namespace: it needs access to all namespaces that begin with `
    return new CommandLineError({
      code: error.code,
      text: `${error.text.replace(/\.$/, "")}. ${advice}${prefixOf(subcommand)}`
    })
  }
