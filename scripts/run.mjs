// Starts every command of package.json: installs the dependencies if they are missing, then passes its arguments to
// Node.js.
//
// This file is plain JavaScript, so that an older Node.js can load it and print the refusal.
import { spawn } from "node:child_process"

if (Number.parseInt(process.versions.node) < 26) {
  console.error(`setup: this needs Node.js 26 or newer, and the machine has ${process.version}`)
  process.exit(1)
}

const { installPackagesOf, root } = await import("./setup/dependencies.mjs")
installPackagesOf(root)
const child = spawn(process.execPath, process.argv.slice(2), { stdio: "inherit" })

for (const signal of /** @type {const} */ (["SIGINT", "SIGTERM", "SIGHUP"])) {
  // A terminal sends Ctrl-C to the child too, and a second signal would cut its clean-up short.
  process.on(signal, () => signal === "SIGINT" && process.stdin.isTTY || child.kill(signal))
}
child.on("exit", (code) => process.exit(code ?? 1))
