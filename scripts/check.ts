// npm run check                  format, lint, and types with Effect's diagnostics
// npm run check -- lint types    only these, of: format, lint, types, effect3-types
import { argumentsOf, exitWithHelp } from "./flags.ts"
import { check, checks, finish } from "./steps.ts"

const { positionals } = argumentsOf(import.meta.filename, {})
const unknown = positionals.find((name) => !Object.hasOwn(checks, name))
if (unknown !== undefined) exitWithHelp(import.meta.filename, `There is no check named ${unknown}.`)
finish(await check(positionals.length > 0 ? positionals : undefined))
