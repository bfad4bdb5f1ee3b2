/**
 * The versions of others that are supported, and `npm test` does not have, in a copy of the repository.
 *
 *   npm run lowest       the oldest of each peer: the package is compiled against it, and what the peer is for is tested
 *   npm run newest       whatever is newest today, of drivers, Effect and Node.js: the whole suite
 *   npm run lowest -- test/backends/redis/Redis.integration.test.ts …        only these
 */
import { execFileSync } from "node:child_process"
import { chmodSync, cpSync, existsSync, mkdtempSync, readFileSync, rmSync, symlinkSync, writeFileSync } from "node:fs"
import { tmpdir } from "node:os"
import * as path from "node:path"
import { supported } from "../src/backends/support/drivers/versions.ts"

/** The tests of what a peer is for; of one that is not here, all of them. */
const testsOf: Readonly<Record<string, RegExp>> = {
  ioredis: /^test\/layers\/(internal\/)?(redis|redlock)/i,
  "@google-cloud/storage": /^test\/layers\/(internal\/)?gcs/i,
  "@kubernetes/client-node": /^test\/layers\/(internal\/)?kubernetes/i,
  "@aws-sdk/client-dynamodb": /^test\/stores\//,
  "@aws-sdk/client-s3": /^test\/stores\//,
  "@azure/storage-blob": /^test\/stores\//,
  "@nats-io/jetstream": /^test\/stores\//,
  "@nats-io/kv": /^test\/stores\//,
  "@nats-io/transport-node": /^test\/(stores\/|urls\/certificates)/,
  mongodb: /^test\/(stores\/|urls\/certificates)/,
  "@effect/sql-mysql2": /^test\/layers\/(internal\/)?sql/i,
  "@effect/sql-pg": /^test\/layers\/(internal\/)?sql/i,
  "@effect/sql-sqlite-node": /^test\/layers\/(internal\/)?sql/i
}

const root = path.join(import.meta.dirname, "..")
const folder = mkdtempSync(path.join(tmpdir(), "effect-lock-peers-"))
// Some tests run a program from here as another user.
chmodSync(folder, 0o755)
const read = (file: string) => JSON.parse(readFileSync(path.join(root, file), "utf8"))
const run = (program: string, ...args: ReadonlyArray<string>) => {
  console.log(`${program} ${args.join(" ")}`)
  execFileSync(program, args, { cwd: folder, stdio: "inherit" })
}

/** By its number, whatever the registry calls the latest: that may be one of an older line. */
const newestOf = (name: string) => {
  const all: ReadonlyArray<string> = JSON.parse(
    execFileSync("npm", ["view", name, "versions", "--json"], { encoding: "utf8" })
  )
  const numbers = all.filter((version) => /^\d+\.\d+\.\d+$/.test(version)).map((version) =>
    version.split(".").map(Number)
  )
  return numbers.sort((a, b) => a[0]! - b[0]! || a[1]! - b[1]! || a[2]! - b[2]!).at(-1)!.join(".")
}

const [, , what, ...only] = process.argv
const isNewest = what === "newest"

/** What the oldest driver keeps to itself: why a server turned it away. */
const isUntold = (file: string) => !isNewest && file === "test/backends/redis/Redis.connectionErrors.integration.test.ts"

try {
  const files = execFileSync("git", ["ls-files"], { cwd: root, encoding: "utf8" }).trim().split("\n")
  // With the lock file, so that whatever is no peer stays as it is.
  for (const file of files) {
    if (existsSync(path.join(root, file))) cpSync(path.join(root, file), path.join(folder, file))
  }
  const manifest = read("package.json")
  const { packages } = read("package-lock.json")
  const tests = new Set(["test/repo/package.integration.test.ts"])
  const oldest: Readonly<Record<string, string>> = {
    effect: manifest.peerDependencies.effect.replace("^", ""),
    ...Object.fromEntries(Object.entries(supported).map(([name, { oldest }]) => [name, oldest]))
  }
  for (const name of [...Object.keys(oldest), ...isNewest ? ["mysql2", "node", "pg", "vitest"] : []]) {
    const version = isNewest ? newestOf(name) : oldest[name]!
    const { version: usual } = packages[`node_modules/${name}`]
    console.log(usual === version ? `${name} ${version}, as in npm test` : `${name} ${version}, not ${usual}`)
    manifest.devDependencies[name] = version
    if (usual === version) continue
    for (const file of files) {
      if (/^test\/.*\.test\.ts$/.test(file) && testsOf[name]?.test(file) !== false) tests.add(file)
    }
  }
  writeFileSync(path.join(folder, "package.json"), JSON.stringify(manifest, undefined, 2))
  // Some tests are of what git knows.
  run("git", "init", "--quiet")
  run("git", "add", "--all")
  // A new line of a driver may not be allowed by another package yet: that is what is tried.
  run("npm", "install", "--force", "--prefer-offline", "--no-audit", "--no-fund", "--loglevel=error")
  // The servers that are installed already: those of the stores only `npm run test:servers` installs.
  for (const servers of ["node_modules/.servers", "node_modules/.stores"]) {
    if (existsSync(path.join(root, servers))) symlinkSync(path.join(root, servers), path.join(folder, servers))
  }
  run("node", "scripts/setup.mjs", "test")
  // Not the project that has an ioredis of its own.
  run(
    "npx",
    "vitest",
    "run",
    "--project",
    "shared",
    "--project",
    "alone",
    ...only.length > 0 ? only : [...tests].filter((file) => !isUntold(file))
  )
} finally {
  rmSync(folder, { recursive: true, force: true })
}
