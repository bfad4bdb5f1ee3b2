// Makes a bare machine ready for `npm start` and `npm test`; does nothing, and says nothing, when it is ready already.
//
//   node scripts/setup.mjs [start | test | servers | site | browser | release | runtimes]
//
// What `npm start`, `npm test`, `npm run test:servers`, `npm run site`, `npm run site:check`, `npm run release:check` or
// `npm run runtimes` needs; without an argument what the tests do.
//
// Plain JavaScript for any Node.js from 18 on and without dependencies, because it runs before there are any.
import { spawnSync } from "node:child_process"
import { existsSync, readdirSync, readFileSync, realpathSync, rmSync } from "node:fs"
import * as path from "node:path"
import { fileURLToPath } from "node:url"
import { findBrowser } from "./browser.mjs"

const root = path.dirname(path.dirname(fileURLToPath(import.meta.url)))
const modules = path.join(root, "node_modules")
const windows = process.platform === "win32"

/** What ends the set-up with a message instead of a stack trace. */
class SetupError extends Error {}

// -----------------------------------------------------------------------------
// dependencies
// -----------------------------------------------------------------------------

/** @param {string} file */
const packagesOf = (file) => {
  try {
    return /** @type {Record<string, Record<string, unknown>>} */ (JSON.parse(readFileSync(file, "utf8")).packages)
  } catch {
    return undefined
  }
}

/** Whether node_modules is what package-lock.json says; npm keeps its own record of what it installed there. */
const dependenciesAreInstalled = (folder = root, withDev = true) => {
  const wanted = packagesOf(path.join(folder, "package-lock.json"))
  const installed = packagesOf(path.join(folder, "node_modules/.package-lock.json"))
  if (wanted === undefined) throw new SetupError("package-lock.json is missing or is not JSON: restore it from git.")
  if (installed === undefined) return false
  return Object.keys(wanted).every((name) => {
    const { dev, devOptional, integrity, optional, version } = /** @type {Record<string, unknown>} */ (wanted[name])
    const found = installed[name]
    if (name === "") return true
    // npm leaves out an optional package that is not for this platform.
    if (found === undefined) return optional === true || devOptional === true || (dev === true && !withDev)
    return found.version === version && found.integrity === integrity
  })
}

const installDependencies = (folder = root, withDev = true) => {
  console.log(`setup: installing the dependencies${folder === root ? "" : ` of ${path.basename(folder)}`} (npm ci)`)
  // `npm pack --dry-run` says so to each npm that is run below it.
  const options = [
    withDev ? "--include=dev" : "--omit=dev",
    "--dry-run=false",
    "--no-audit",
    "--no-fund",
    "--loglevel=error"
  ]
  const npm = run("npm", ["ci", ...options], "inherit", folder)
  if (npm.error !== undefined) throw new SetupError(`npm could not be run: ${npm.error.message}`)
  if (npm.status !== 0) {
    throw new SetupError("npm ci failed, see above. It needs the npm registry; once that answers: npm run setup")
  }
}

// -----------------------------------------------------------------------------
// Node.js
// -----------------------------------------------------------------------------

// npm puts node_modules/.bin first on the PATH of scripts, so its `node`, from the package of that name, runs them.
const ownNode = path.join(modules, ".bin", windows ? "node.cmd" : "node")

/** @param {string} version */
const isNewEnough = (version) => {
  const [major = 0, minor = 0] = version.replace(/^v/, "").split(".").map(Number)
  return major > 22 || (major === 22 && minor >= 19)
}

const ownNodeRuns = () => {
  if (!existsSync(ownNode)) return false
  if (realpathSync(ownNode) === realpathSync(process.execPath)) return isNewEnough(process.version)
  const { status, stdout } = run(ownNode, ["--version"], "pipe")
  return status === 0 && isNewEnough(stdout.trim())
}

const nodeIsReady = () => existsSync(ownNode) ? ownNodeRuns() : isNewEnough(process.version)

/** The package `node` gets its binary from an install script, which npm may have been told not to run. */
const installNode = () => {
  console.log("setup: installing Node.js for the scripts (npm rebuild node)")
  run("npm", ["rebuild", "node", "--ignore-scripts=false", "--loglevel=error"])
  if (!ownNodeRuns()) {
    if (!isNewEnough(process.version)) {
      throw new SetupError(
        `this needs Node.js 22.19 or newer. The machine has ${process.version}, and the npm package \`node\` could not `
          + "be installed, see above: install a newer Node.js, then: npm run setup"
      )
    }
    // A `node` that doesn't run must not stand before the machine's own, which does.
    rmSync(ownNode, { force: true })
  }
}

// -----------------------------------------------------------------------------
// servers that the tests start
// -----------------------------------------------------------------------------

/**
 * Program, and the package that has it: of Debian's kin, of Homebrew. `sign` is another program, where that package keeps
 * the first one off the PATH.
 */
const servers = [
  { program: "redis-server", apt: "redis-server", brew: "redis" },
  { program: "memcached", apt: "memcached", brew: "memcached" },
  { program: "etcd", apt: "etcd-server", brew: "etcd" },
  { program: "postgres", sign: "pg_ctlcluster", apt: "postgresql", brew: "postgresql" },
  { program: "mariadbd", apt: "mariadb-server", brew: "mariadb" },
  { program: "pgbouncer", apt: "pgbouncer", brew: "pgbouncer" },
  { program: "nats-server", apt: "nats-server", brew: "nats-server" }
]

/** Also in the `sbin` beside a folder of the PATH: Debian's users have none of those on it. @param {string} program */
const isOnPath = (program) =>
  outerPath().split(path.delimiter).some((folder) =>
    [folder, path.join(folder, "../sbin")].some((place) => existsSync(path.join(place, program)))
  )

/** @param {ReadonlyArray<{ readonly apt: string, readonly brew: string }>} missing */
const installPackages = (missing) => {
  if (missing.length === 0 || windows) return
  if (isOnPath("apt-get")) {
    const root = process.getuid?.() === 0
    if (root || (isOnPath("sudo") && run("sudo", ["-n", "true"], "pipe").status === 0)) {
      const packages = missing.map(({ apt }) => apt)
      console.log(`setup: installing ${packages.join(", ")} (apt-get)`)
      // RUNLEVEL: the tests start servers of their own, so the packages' services need not run.
      const quiet = ["env", "DEBIAN_FRONTEND=noninteractive", "RUNLEVEL=1", "apt-get", "-qq"]
      const [program = "", ...args] = root ? quiet : ["sudo", "-n", ...quiet]
      run(program, [...args, "update"])
      run(program, [...args, "install", "-y", "--no-install-recommends", ...packages], "pipe")
    }
  } else if (isOnPath("brew")) {
    const packages = missing.map(({ brew }) => brew)
    console.log(`setup: installing ${packages.join(", ")} (brew)`)
    run("brew", ["install", "--quiet", ...packages])
  }
}

/** Servers that Debian does not have: from conda-forge, in a folder of their own, where the machine has micromamba. */
const condaServers = [
  { program: "kube-apiserver", conda: "kubernetes-server=1.34" },
  { program: "mysqld", conda: "mysql-server=8.4" }
]
const condaFolder = path.join(modules, ".servers")

const missingCondaServers = () =>
  isOnPath("micromamba")
    ? condaServers.filter(({ program }) => !existsSync(path.join(condaFolder, "bin", program)))
    : []

const installCondaServers = () => {
  if (missingCondaServers().length === 0) return
  const packages = condaServers.map(({ conda }) => conda)
  console.log(`setup: installing ${packages.join(", ")} (micromamba)`)
  const source = ["--override-channels", "--channel", "conda-forge"]
  run("micromamba", ["create", "--yes", "--quiet", "--prefix", condaFolder, ...source, ...packages], "pipe")
}

const missingServers = () => servers.filter(({ program, sign = program }) => !isOnPath(program) && !isOnPath(sign))

const installServers = () => {
  installPackages(missingServers())
  installCondaServers()
  const names = windows ? [] : [...missingServers(), ...missingCondaServers()].map(({ program }) => program)
  if (names.length > 0) {
    console.error(
      `setup: NOT INSTALLED: ${names.join(", ")}. The tests that need them are skipped, by name; `
        + "install them with the machine's package manager to run everything."
    )
  }
}

/** Too heavy for every set-up. Each has a folder of its own, where test/support/servers looks for it. */
const stores = [
  { program: "minio", conda: "minio-server" },
  { program: "weed", conda: "seaweedfs" },
  { program: "mongod", conda: "mongodb" },
  { program: "azurite-blob", npm: "azurite@3.37.0" }
]

const installStores = () => {
  for (const { conda, npm = "", program } of stores) {
    const folder = path.join(modules, ".stores", program)
    const isThere = () => isOnPath(program) || existsSync(path.join(folder, "bin", program))
    if (isThere()) continue
    const [installer = "", ...args] = conda === undefined
      ? ["npm", "install", "--global", "--ignore-scripts", "--no-audit", "--no-fund", "--loglevel=error", npm]
      : ["micromamba", "create", "--yes", "--quiet", "--override-channels", "--channel", "conda-forge", conda]
    console.log(`setup: installing ${conda ?? npm} (${installer})`)
    run(installer, [...args, "--prefix", folder])
    if (!isThere()) throw new SetupError(`${conda ?? npm} could not be installed: it needs ${installer}.`)
  }
}

/** For `npm run site:check`. Without a browser it checks only links, and says so. */
const installBrowser = () => {
  if (findBrowser() === undefined) installPackages([{ apt: "chromium", brew: "chromium" }])
}

// -----------------------------------------------------------------------------
// running
// -----------------------------------------------------------------------------

/** The PATH without this folder's node_modules: npm must not run on a Node.js that it is about to replace. */
const outerPath = () =>
  (process.env.PATH ?? "").split(path.delimiter).filter((folder) => !folder.startsWith(modules)).join(path.delimiter)

/**
 * @param {string} command
 * @param {Array<string>} args
 * @param {"inherit" | "pipe"} stdio
 */
const run = (command, args, stdio = "inherit", cwd = root) =>
  spawnSync(command, args, {
    cwd,
    stdio,
    encoding: "utf8",
    shell: windows && command !== process.execPath,
    env: { ...process.env, PATH: outerPath() }
  })

const dependencies = () => {
  const installed = dependenciesAreInstalled()
  if (!installed) installDependencies()
  if (installed ? !nodeIsReady() : !ownNodeRuns()) installNode()
  if (!installed) console.log("setup: ready")
}

/** Of a folder that has a lock file of its own. @param {string} name */
const dependenciesOf = (name) => () => {
  const folder = path.join(root, name)
  if (!dependenciesAreInstalled(folder)) installDependencies(folder)
}

// Released versions that the tests run beside this one, each with what it was released with. Their `devDependencies`
// are the drivers of the servers that `installStores` installs.
const releasedVersions = (withDev = false) => {
  const folder = path.join(root, "test/released")
  const versions = existsSync(folder) ? readdirSync(folder).map((name) => path.join(folder, name)) : []
  for (const version of versions.filter((version) => existsSync(path.join(version, "package-lock.json")))) {
    if (!dependenciesAreInstalled(version, withDev)) installDependencies(version, withDev)
  }
}

/**
 * Every step is safe to repeat and costs next to nothing when there is nothing to do.
 *
 * @type {Readonly<Record<string, ReadonlyArray<() => void>>>}
 */
const needs = {
  start: [dependencies],
  test: [dependencies, releasedVersions, installServers],
  servers: [dependencies, () => releasedVersions(true), installServers, installStores],
  site: [dependencies, dependenciesOf("site")],
  browser: [dependencies, dependenciesOf("site"), installBrowser],
  release: [dependencies, dependenciesOf("scripts/release"), installServers, installStores],
  runtimes: [dependencies, dependenciesOf("scripts/release"), dependenciesOf("scripts/release/runtimes")]
}

try {
  const purpose = process.argv[2] ?? "test"
  const steps = needs[purpose]
  if (steps === undefined) throw new SetupError(`what for: ${Object.keys(needs).join(", ")}, not ${purpose}`)
  for (const step of steps) step()
} catch (error) {
  if (!(error instanceof SetupError)) throw error
  console.error(`setup: ${error.message}`)
  process.exitCode = 1
}
