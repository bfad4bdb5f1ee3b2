/**
 * Installs a package as users do by the git URL of its repository: npm clones that, and packs the clone.
 */
import { mkdirSync, symlinkSync, writeFileSync } from "node:fs"
import * as path from "node:path"
import { succeed } from "../support/command.ts"

const root = path.join(import.meta.dirname, "../..")

/**
 * Commits the subfolder `repository`, and runs `command` in an empty project beside it, with the git URL in place of
 * the name effect-lock, and the flag that npm 12 needs for it. Returns the project's folder.
 */
export const installFromGit = async (folder: string, command: string): Promise<string> => {
  const repository = path.join(folder, "repository")
  const git = (...args: ReadonlyArray<string>) => succeed("git", args, { cwd: repository })
  await git("init", "--quiet")
  await git("add", "--all")
  const author = ["-c", "user.name=test", "-c", "user.email=test@localhost", "-c", "commit.gpgSign=false"]
  await git(...author, "commit", "--quiet", "--no-verify", "--message", "test")

  const project = path.join(folder, "project")
  mkdirSync(project)
  writeFileSync(path.join(project, "package.json"), JSON.stringify({ private: true, type: "module" }))
  // A user has none of the programs that are installed here, but a Node.js that is supported. On an older one, npm picks
  // old versions of the other packages.
  const outside = (process.env["PATH"] ?? "").split(path.delimiter).filter((location) => !location.startsWith(root))
  const PATH = [path.dirname(process.execPath), ...outside]
  const env = { PATH: PATH.join(path.delimiter), npm_config_cache: await cacheIn(folder) }
  const url = `git+file://${repository}`
  // npm installs all development dependencies in the clone.
  await succeed("sh", ["-c", command.replace("effect-lock", `--allow-git=root ${url}`)], {
    cwd: project,
    env,
    timeout: 1_200_000
  })
  // The packed clone is never needed again.
  const { stdout: commit } = await git("rev-parse", "HEAD")
  await succeed("npm", ["cache", "rm", `pacote:tarball:${url}#${commit.trim()}`], { cwd: project, env })
  return project
}

/** What npm has cached, without the folder of its clones: it may end before it has removed one. */
const cacheIn = async (folder: string): Promise<string> => {
  const { stdout } = await succeed("npm", ["config", "get", "cache"], { cwd: folder })
  const cache = path.join(folder, "cache")
  mkdirSync(path.join(cache, "_cacache"), { recursive: true })
  for (const part of ["content-v2", "index-v5"]) {
    const cached = path.join(stdout.trim(), "_cacache", part)
    mkdirSync(cached, { recursive: true })
    symlinkSync(cached, path.join(cache, "_cacache", part), "junction")
  }
  return cache
}
