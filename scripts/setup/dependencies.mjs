// Installs the npm packages and the Node.js that the commands need. Prints nothing if they are installed already.
import { spawnSync } from "node:child_process"
import { existsSync, readFileSync, realpathSync, rmSync } from "node:fs"
import * as path from "node:path"
import { fileURLToPath } from "node:url"

export const root = path.join(path.dirname(fileURLToPath(import.meta.url)), "../..")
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

/** The PATH without this folder's node_modules: npm must not run on a Node.js that it is about to replace. */
export const outerPath = () =>
  (process.env.PATH ?? "").split(path.delimiter).filter((folder) => !folder.startsWith(modules)).join(path.delimiter)

/**
 * Runs an installer.
 *
 * @param {string} command
 * @param {Array<string>} args
 * @param {import("node:child_process").StdioOptions} stdio
 */
export const run = (command, args, stdio = [0, 2, 2], cwd = root) =>
  spawnSync(command, args, { cwd, stdio, encoding: "utf8", shell: windows, env: { ...process.env, PATH: outerPath() } })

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
 * Installs the packages of a folder that has a lock file. Returns whether any were missing.
 *
 * @param {string} name The folder, absolute or relative to the repository.
 */
export const installPackagesOf = (name, withDev = true) => {
  const folder = path.resolve(root, name)
  if (matchesLockFile(folder, withDev)) return false
  log(`installing the dependencies${folder === root ? "" : ` of ${path.relative(root, folder)}`} (npm ci)`)
  // `npm pack --dry-run` passes that flag to each npm below it.
  const options = ["--dry-run=false", "--no-audit", "--no-fund", "--loglevel=error"]
  const npm = run("npm", ["ci", withDev ? "--include=dev" : "--omit=dev", ...options], undefined, folder)
  if (npm.error !== undefined) fail(`npm could not be run: ${npm.error.message}`)
  if (npm.status !== 0) fail("npm ci failed, see above. It needs the npm registry.")
  return true
}

/** The program of the npm package `node`. */
const ownNode = path.join(modules, windows ? "node/bin/node.exe" : ".bin/node")

/** @param {string} version */
const isNewEnough = (version) => {
  const [major = 0, minor = 0] = version.replace(/^v/, "").split(".").map(Number)
  return major > 22 || (major === 22 && minor >= 19)
}

const ownNodeRuns = () => {
  if (!existsSync(ownNode)) return false
  if (realpathSync(ownNode) === realpathSync(process.execPath)) return isNewEnough(process.version)
  const { status, stdout } = spawnSync(ownNode, ["--version"], { encoding: "utf8" })
  return status === 0 && isNewEnough(stdout.trim())
}

/** Installs the repository's packages, and returns a Node.js that is new enough. */
export const installDependencies = () => {
  const wereMissing = installPackagesOf(root)
  if (ownNodeRuns()) return ownNode
  if (!wereMissing && !existsSync(ownNode) && isNewEnough(process.version)) return process.execPath
  // The package gets its program from an install script, and npm may be configured not to run those.
  log("installing Node.js for the scripts (npm rebuild node)")
  run("npm", ["rebuild", "node", "--ignore-scripts=false", "--loglevel=error"])
  if (ownNodeRuns()) return ownNode
  if (!isNewEnough(process.version)) {
    fail(
      `this needs Node.js 22.19 or newer. The machine has ${process.version}, and the npm package \`node\` could not `
        + "be installed, see above. Install a newer Node.js."
    )
  }
  // A broken `node` must not come before the machine's own on the PATH.
  rmSync(ownNode, { force: true })
  return process.execPath
}
