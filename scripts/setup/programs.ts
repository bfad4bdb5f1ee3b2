/**
 * Installs servers and other programs. As root or with `CI` set, it installs them without a question. In a terminal it
 * names them and asks. Without a yes it installs none.
 */
import { existsSync } from "node:fs"
import * as path from "node:path"
import { createInterface } from "node:readline/promises"
import { log, modules, run } from "./dependencies.mjs"

/** A program from the system's package manager. */
interface SystemProgram {
  readonly program: string
  readonly apt: string
  /** Absent if Homebrew has no such package. */
  readonly brew?: string
  /** For a library: the path that shows that it is installed. */
  readonly installedAt?: string
  /** Another program of the package, if the package keeps the first one off the PATH. */
  readonly sibling?: string
}

/** A program from conda-forge or npm, installed in a folder of node_modules. */
interface LocalProgram {
  readonly program: string
  readonly folder: string
  readonly installer: "micromamba" | "npm"
  readonly name: string
}

export type Program = SystemProgram | LocalProgram

export const isCi: boolean = !["", "0", "false"].includes(process.env["CI"] ?? "")
export const isRoot: boolean = process.getuid?.() === 0

/** Also looks in the `sbin` beside each folder: Debian keeps servers there, and off its users' PATH. */
export const isOnPath = (program: string): boolean =>
  (process.env["PATH"] ?? "").split(path.delimiter).some((folder) =>
    [folder, path.join(folder, "../sbin")].some((directory) => existsSync(path.join(directory, program)))
  )

export const fromConda = (program: string, name: string, folder: string): Program => ({
  program,
  name,
  folder: path.join(modules, folder),
  installer: "micromamba"
})

const isInstalled = (each: Program): boolean => {
  if ("folder" in each) return existsSync(path.join(each.folder, "bin", each.program))
  if (each.installedAt !== undefined) return existsSync(each.installedAt)
  return isOnPath(each.program) || isOnPath(each.sibling ?? each.program)
}

type Installer = "apt-get" | "brew" | "micromamba" | "npm"

const installerOf = (each: Program): Installer =>
  "folder" in each ? each.installer : isOnPath("apt-get") ? "apt-get" : "brew"

const packageOf = (each: Program): string | undefined =>
  "folder" in each ? each.name : isOnPath("apt-get") ? each.apt : each.brew

const canInstall = (each: Program): boolean =>
  packageOf(each) !== undefined && isOnPath(installerOf(each)) &&
  (installerOf(each) !== "apt-get" || isRoot || isOnPath("sudo"))

/** The packages of one call of an installer. */
interface Batch {
  readonly installer: Installer
  readonly folder: string
  readonly packages: ReadonlyArray<string>
}

const batchesOf = (programs: ReadonlyArray<Program>): ReadonlyArray<Batch> =>
  [...Map.groupBy(programs, (each) => "folder" in each ? each.folder : "")].map(([folder, group]) => ({
    installer: installerOf(group[0]!),
    folder,
    packages: group.flatMap((each) => packageOf(each) ?? [])
  }))

const describe = ({ folder, installer, packages }: Batch): string =>
  `${packages.join(", ")} (${installer === "apt-get" && !isRoot ? "sudo " : ""}${installer}`
  + `${folder === "" ? "" : ", into node_modules"})`

const userAgrees = async (batches: ReadonlyArray<Batch>): Promise<boolean> => {
  if (isRoot || isCi) return true
  if (!process.stdin.isTTY || !process.stderr.isTTY) return false
  log(`these packages are missing:\n${batches.map((batch) => `  ${describe(batch)}`).join("\n")}`)
  const terminal = createInterface({ input: process.stdin, output: process.stderr, terminal: false })
  const answer = await Promise.race([
    terminal.question("Install them? [y/N] ").catch(() => ""),
    new Promise<string>((resolve) => terminal.once("close", () => resolve("")))
  ])
  terminal.close()
  return /^y(es)?$/i.test(answer.trim())
}

const commandsOf = ({ folder, installer, packages }: Batch): ReadonlyArray<ReadonlyArray<string>> => {
  switch (installer) {
    case "apt-get": {
      const sudo = isRoot ? [] : isCi ? ["sudo", "-n"] : ["sudo"]
      // RUNLEVEL keeps the packages' services from starting: the tests start their own servers.
      const apt = [...sudo, "env", "DEBIAN_FRONTEND=noninteractive", "RUNLEVEL=1", "apt-get", "-qq"]
      return [[...apt, "update"], [...apt, "install", "-y", "--no-install-recommends", ...packages]]
    }
    case "brew":
      return [["brew", "install", "--quiet", ...packages]]
    case "micromamba": {
      const verb = existsSync(path.join(folder, "conda-meta")) ? "install" : "create"
      const channel = ["--override-channels", "--channel", "conda-forge"]
      return [["micromamba", verb, "--yes", "--quiet", "--prefix", folder, ...channel, ...packages]]
    }
    case "npm": {
      const quiet = ["--no-audit", "--no-fund", "--loglevel=error"]
      return [["npm", "install", "--global", "--ignore-scripts", ...quiet, "--prefix", folder, ...packages]]
    }
  }
}

/** Returns the programs that are still missing afterwards. */
export const installPrograms = async (programs: ReadonlyArray<Program>): Promise<ReadonlyArray<Program>> => {
  const missing = () => programs.filter((each) => !isInstalled(each))
  const batches = batchesOf(missing().filter(canInstall))
  if (batches.length === 0 || !await userAgrees(batches)) return missing()
  for (const batch of batches) {
    log(`installing ${describe(batch)}`)
    for (const [command = "", ...args] of commandsOf(batch)) {
      const { status, stderr } = run(command, args, ["inherit", "ignore", "pipe"])
      if (status !== 0) log(`${batch.installer} failed:\n${stderr?.trim().split("\n").slice(-10).join("\n")}`)
    }
  }
  return missing()
}

/** Names the missing programs, and says how to get them. */
export const adviceFor = (missing: ReadonlyArray<Program>): ReadonlyArray<string> => {
  if (missing.length === 0) return []
  const lines = [`Not installed: ${[...new Set(missing.map(({ program }) => program))].join(", ")}.`]
  if (missing.some(canInstall) && !isRoot && !isCi) {
    lines.push("To install them, run this command in a terminal and answer yes, or run it with CI=1.")
  }
  const system = missing.filter((each) => !("folder" in each) && packageOf(each) !== undefined)
  if (system.length > 0) {
    const installer = isOnPath("apt-get") ? "sudo apt-get install" : isOnPath("brew") ? "brew install" : undefined
    lines.push(
      installer === undefined
        ? `Use your package manager for ${system.map(({ program }) => program).join(", ")}.`
        : `By hand: ${installer} ${system.map(packageOf).join(" ")}`
    )
  }
  const conda = missing.filter((each) => installerOf(each) === "micromamba" && !canInstall(each))
  if (conda.length > 0) lines.push(`Put micromamba on the PATH to get ${conda.map(packageOf).join(", ")}.`)
  return lines
}
