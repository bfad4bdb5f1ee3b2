/**
 * Finds and installs the released versions in `test/released`, which tests run beside this one.
 *
 * A version's `package.json` names its commit, and its folder in `test/released/dependencies`. Versions that were
 * released with the same Effect and drivers share that folder, which is named after the first of them.
 */
import { execFileSync } from "node:child_process"
import { existsSync, mkdirSync, readdirSync, readFileSync, renameSync, symlinkSync } from "node:fs"
import * as path from "node:path"
import { installPackagesOf, root } from "./dependencies.mjs"

export type Choice = "latest" | "older" | "all"

export const releasedRoot = path.join(root, "test/released")
export const dependenciesRoot = path.join(releasedRoot, "dependencies")

/** Orders versions by their numbers, so that 0.10 follows 0.9. */
export const compareVersions = (a: string, b: string): number => a.localeCompare(b, "en", { numeric: true })

/** The folders of the chosen versions, oldest first. */
export const releasedFolders = (choice: Choice): ReadonlyArray<string> => {
  const all = readdirSync(releasedRoot).sort(compareVersions).map((name) => path.join(releasedRoot, name))
    .filter((folder) => existsSync(path.join(folder, "effect-lock.tgz")))
  return { all, latest: all.slice(-1), older: all.slice(0, -1) }[choice]
}

interface InstallOptions {
  /** Adds the drivers for MinIO, Azurite and MongoDB, which are `devDependencies`. */
  readonly withStores?: boolean
}

export const installReleasedVersions = (choice: Choice, options?: InstallOptions): void => {
  for (const folder of releasedFolders(choice)) installReleasedVersion(folder, options)
}

/** Fills a version's `node_modules` with its build, and with links to the shared dependencies. */
export const installReleasedVersion = (folder: string, { withStores = false }: InstallOptions = {}): void => {
  const { sharedDependencies } = JSON.parse(readFileSync(path.join(folder, "package.json"), "utf8"))
  const shared = path.join(dependenciesRoot, sharedDependencies)
  installPackagesOf(shared, withStores)

  const modules = path.join(folder, "node_modules")
  mkdirSync(modules, { recursive: true })
  const installed = new Set(readdirSync(modules))
  for (const name of readdirSync(path.join(shared, "node_modules"))) {
    if (name.startsWith(".") || installed.has(name)) continue
    symlinkSync(path.relative(modules, path.join(shared, "node_modules", name)), path.join(modules, name), "junction")
  }
  if (installed.has("effect-lock")) return
  // The build gets its name last, so that an interrupted extraction does not count as installed.
  const extracted = path.join(modules, ".extracted")
  mkdirSync(extracted, { recursive: true })
  execFileSync("tar", ["xzf", "../../effect-lock.tgz", "--strip-components=1"], { cwd: extracted })
  renameSync(extracted, path.join(modules, "effect-lock"))
}
