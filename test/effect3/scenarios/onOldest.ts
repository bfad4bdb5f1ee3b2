/**
 * Runs the scenarios and the checks of plain scopes on the packed package and Effect 3.17, which are installed in the
 * current directory. It needs its own process, because two versions of Effect 3 would share their global state.
 */
import { deepStrictEqual } from "node:assert"
import { registerHooks } from "node:module"
import { pathToFileURL } from "node:url"

const parentURL = pathToFileURL("package.json").href
registerHooks({
  resolve: (name, context, next) => {
    const installed = name.replace(/^effect3$/, "effect")
      .replace(/^[./]+effect3\/src(?:\/index)?(.*)\.ts$/, "effect-lock-effect3$1")
    return next(installed, installed === name ? context : { ...context, parentURL })
  }
})

const { scenarios } = await import("./all.ts")
const { runOn } = await import("./scenario.ts")
const { checks } = await import("../plainScopes/checks.ts")

for (const [title, check] of checks) await check().catch((cause) => Promise.reject(new Error(title, { cause })))

for (const scenario of scenarios) {
  const { name, notes, notesOnOldest = notes } = scenario
  const { warnings } = await runOn(4, scenario)
  deepStrictEqual({ name, ...await runOn(3, scenario) }, { name, notes: notesOnOldest, warnings })
}
