/** Publishes both packages. It skips one that the registry already has, so a release that failed halfway can be rerun. */
import { spawnSync } from "node:child_process"
import { root } from "../setup/dependencies.mjs"

const folders: Readonly<Record<string, string>> = { "effect-lock": ".", "effect-lock-effect3": "./effect3/dist" }

/** Exits the process at the first failure. */
export const publish = (version: string): void => {
  // If this build fails, neither package may be published.
  npm("run", "build:effect3")
  for (const [name, folder] of Object.entries(folders)) {
    if (isPublished(`${name}@${version}`)) console.log(`${name}@${version} is already published.`)
    else npm("publish", folder, "--access", "public")
  }
}

const npm = (...args: ReadonlyArray<string>): void => {
  const { status } = spawnSync("npm", args, { cwd: root, stdio: "inherit" })
  if (status !== 0) process.exit(status ?? 1)
}

/** A lookup that fails counts as "no". That is safe, because the registry refuses to replace a version. */
const isPublished = (spec: string): boolean => {
  const { status, stdout } = spawnSync("npm", ["view", spec, "version"], { cwd: root, encoding: "utf8" })
  return status === 0 && stdout.trim() !== ""
}
