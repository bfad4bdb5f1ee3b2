// Starts every command of package.json: installs the dependencies if they are missing, then passes its arguments to the
// Node.js among them.
//
// This file and setup/dependencies.mjs are plain JavaScript for Node.js 18, because they run before anything is installed.
import { spawn } from "node:child_process"
import * as path from "node:path"
import { installDependencies, modules } from "./setup/dependencies.mjs"

const node = installDependencies()
const PATH = `${path.join(modules, ".bin")}${path.delimiter}${process.env.PATH}`
const child = spawn(node, process.argv.slice(2), { stdio: "inherit", env: { ...process.env, PATH } })

for (const signal of /** @type {const} */ (["SIGINT", "SIGTERM", "SIGHUP"])) {
  // A terminal sends Ctrl-C to the child too, and a second signal would cut its clean-up short.
  process.on(signal, () => signal === "SIGINT" && process.stdin.isTTY || child.kill(signal))
}
child.on("exit", (code) => process.exit(code ?? 1))
