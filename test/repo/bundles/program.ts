/** A user's program for bundlers to bundle. It imports the modules that it is given, and takes a lock on each layer asked of it. */

/** A layer: `{ module: "layers/Redis", options: { url } }` is `layer({ url })` of `effect-lock/layers/Redis`. */
export interface Attempt {
  readonly module: string
  /** Default: `layer`. */
  readonly make?: string
  readonly options: unknown
}

/** The answer for a layer whose lock was taken and released. Any other answer is the message of an error. */
export const held = "held"

/** A module whose function `attempt` turns a list of attempts into a list of answers. `own` has further layers by name. */
export const programOn = (modules: ReadonlyArray<string>, own: Readonly<Record<string, string>> = {}): string => `
import * as Effect from "effect/Effect"
import { Lock } from "effect-lock"
${modules.map((module, index) => `import * as Module${index} from "effect-lock/${module}"`).join("\n")}
${Object.values(own).map((file, index) => `import * as Own${index} from "${file}"`).join("\n")}
const modules = {
  ${modules.map((module, index) => `"${module}": Module${index},`).join(" ")}
  ${Object.keys(own).map((name, index) => `"${name}": Own${index},`).join(" ")}
}
const defaults = { ttl: "1 minute", operationTimeout: "15 seconds" }
export const attempt = (attempts) =>
  Effect.runPromise(Effect.forEach(attempts, ({ make = "layer", module, options }) =>
    Effect.succeed("${held}").pipe(
      Lock.guard(crypto.randomUUID(), defaults),
      Effect.provide(modules[module][make](options)),
      Effect.catch((error) => Effect.succeed(error.message))
    )
  ))
`

/** Runs `program.js` on the attempts in its argument, and prints the answers as its last line. */
export const main = `
import { attempt } from "./program.js"
attempt(JSON.parse(process.argv[2])).then((answers) => console.log(JSON.stringify(answers)))
`

export const answersIn = (stdout: string): ReadonlyArray<string> => JSON.parse(stdout.trim().split("\n").at(-1)!)

const common = ["main.js", "--bundle", "--platform=node", "--log-level=warning"]
const esm = [...common, "--format=esm", "--out-extension:.js=.mjs"]
// An import of `createRequire` would collide with the one in @effect/platform-node.
const withRequire =
  "--banner:js=const require = process.getBuiltinModule('node:module').createRequire(import.meta.url);"

/** The arguments of esbuild for each form of bundle, and the file that it starts with. */
export const esbuildForms = {
  CommonJS: { args: [...common, "--format=cjs", "--out-extension:.js=.cjs"], entry: "main.cjs" },
  "an ES module": { args: [...esm, withRequire], entry: "main.mjs" },
  minified: { args: [...esm, withRequire, "--minify"], entry: "main.mjs" },
  "split ES modules": { args: [...esm, withRequire, "--splitting"], entry: "main.mjs" }
} as const

/** Such a bundle can't load a driver that is CommonJS. */
export const withoutRequire = { args: esm, entry: "main.mjs" } as const
