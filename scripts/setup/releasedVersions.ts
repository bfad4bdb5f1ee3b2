/** Finds and installs the released versions in `test/released`, which tests run beside this one. */
import { existsSync, readdirSync, readFileSync } from "node:fs"
import * as path from "node:path"
import { installPackagesOf, root } from "./dependencies.mjs"

/** Which versions are meant. Several are the latest if they were recorded under the same number. */
export type Choice = "latest" | "older" | "all"

/** The folders of the chosen versions. */
export const releasedFolders = (choice: Choice, repository = root): ReadonlyArray<string> => {
  const parent = path.join(repository, "test/released")
  const all = readdirSync(parent).map((name) => path.join(parent, name))
    .filter((folder) => existsSync(path.join(folder, "package-lock.json")))
  if (choice === "all") return all
  const highest = all.map(numberOf).sort((a, b) => a.localeCompare(b, "en", { numeric: true })).at(-1)
  return all.filter((folder) => (numberOf(folder) === highest) === (choice === "latest"))
}

/** `withStores` adds the versions' drivers for MinIO, Azurite and MongoDB, which are their `devDependencies`. */
export const installReleasedVersions = (
  choice: Choice,
  { repository = root, withStores = false }: { readonly repository?: string; readonly withStores?: boolean } = {}
): void => {
  for (const folder of releasedFolders(choice, repository)) installPackagesOf(folder, withStores)
}

// A recording's version is its number and its commit, such as `0.6.0-dab318b`.
const numberOf = (folder: string): string => {
  const { packages } = JSON.parse(readFileSync(path.join(folder, "package-lock.json"), "utf8"))
  return packages["node_modules/effect-lock"].version.split("-")[0]
}
