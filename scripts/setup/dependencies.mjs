// Installs the npm packages that the commands need. Prints nothing if they are installed already.
import { spawnSync } from "node:child_process"
import { readFileSync } from "node:fs"
import * as path from "node:path"

export const root = path.join(import.meta.dirname, "../..")
export const modules = path.join(root, "node_modules")
const windows = process.platform === "win32"

/**
 * Writes to standard error, because scripts read the standard output of `npm pack`.
 *
 * @param {string} message
 */
export const log = (message) => console.error(`setup: ${message}`)

/** @type {(message: string) => never} */
const fail = (message) => {
  log(message)
  process.exit(1)
}

/**
 * Runs an installer.
 *
 * @param {string} command
 * @param {Array<string>} args
 * @param {import("node:child_process").StdioOptions} stdio
 */
export const run = (command, args, stdio = [0, 2, 2], cwd = root) =>
  spawnSync(command, args, { cwd, stdio, encoding: "utf8", shell: windows })

/** @param {string} file */
const packagesOf = (file) => {
  try {
    return /** @type {Record<string, Record<string, unknown>>} */ (JSON.parse(readFileSync(file, "utf8")).packages)
  } catch {
    return undefined
  }
}

/**
 * Compares package-lock.json with npm's record of what it installed in node_modules.
 *
 * @param {string} folder
 * @param {boolean} withDev
 */
const matchesLockFile = (folder, withDev) => {
  const wanted = packagesOf(path.join(folder, "package-lock.json"))
  const installed = packagesOf(path.join(folder, "node_modules/.package-lock.json"))
  if (wanted === undefined) fail("package-lock.json is missing or is not JSON. Restore it from git.")
  if (installed === undefined) return false
  return Object.entries(wanted).every(([name, { dev, devOptional, integrity, optional, version }]) => {
    const found = installed[name]
    if (name === "") return true
    // npm leaves out an optional package that is not for this platform.
    if (found === undefined) return optional === true || devOptional === true || (dev === true && !withDev)
    return found.version === version && found.integrity === integrity
  })
}

/**
 * Installs the packages of a folder that has a lock file.
 *
 * @param {string} name The folder, absolute or relative to the repository.
 */
export const installPackagesOf = (name, withDev = true) => {
  const folder = path.resolve(root, name)
  if (matchesLockFile(folder, withDev)) return
  log(`installing the dependencies${folder === root ? "" : ` of ${path.relative(root, folder)}`} (npm ci)`)
  // `npm pack --dry-run` passes that flag to each npm below it.
  const options = ["--dry-run=false", "--no-audit", "--no-fund", "--loglevel=error"]
  const npm = run("npm", ["ci", withDev ? "--include=dev" : "--omit=dev", ...options], undefined, folder)
  if (npm.error !== undefined) fail(`npm could not be run: ${npm.error.message}`)
  if (npm.status !== 0) fail("npm ci failed, see above. It needs the npm registry.")
}
