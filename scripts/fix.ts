// npm run fix              formats the code, and rewrites api.d.txt and messages.txt in test/repo
// npm run fix -- format    only these, of: format, api, messages
//
// Read the difference before you commit it.
import { spawnSync } from "node:child_process"
import { argumentsOf, exitWithHelp } from "./flags.ts"
import { root } from "./setup/dependencies.mjs"

const fixes: Readonly<Record<string, string>> = {
  format: "dprint fmt",
  api: "node scripts/api.ts",
  messages: "vitest run --reporter=dot test/repo/messages/messages.test.ts"
}

const { positionals } = argumentsOf(import.meta.filename, {})
const unknown = positionals.find((name) => !Object.hasOwn(fixes, name))
if (unknown !== undefined) exitWithHelp(import.meta.filename, `There is no fix named ${unknown}.`)

const env = { ...process.env, EFFECT_LOCK_MESSAGES: "write" }
for (const name of positionals.length > 0 ? positionals : Object.keys(fixes)) {
  const { status } = spawnSync(fixes[name]!, { cwd: root, env, shell: true, stdio: "inherit" })
  console.log(`${name}: ${status === 0 ? "done" : "FAILED"}`)
  if (status !== 0) process.exitCode = 1
}
