/**
 * `npm run release -- --record COMMIT` makes a commit a released version, with which the tests then check compatibility.
 *
 * It writes `test/released/COMMIT`: the commit's programs, its build with its dependencies, and the records that it
 * leaves on servers. That folder never changes afterwards.
 */
import { NodeServices } from "@effect/platform-node"
import { Effect } from "effect"
import { execFileSync } from "node:child_process"
import { cpSync, mkdirSync, mkdtempSync, readdirSync, readFileSync, rmSync, writeFileSync } from "node:fs"
import * as path from "node:path"
import { rolldown } from "rolldown"
import { freeze as keepPrograms } from "../../test/released/programs.ts"
import { capture, captureNotes } from "../../test/released/records.ts"
import { freeze as keepRights } from "../../test/support/released/rights.ts"
import { allTestbeds } from "../../test/support/released/stores.ts"
import { freeze as keepTables } from "../../test/support/released/tables.ts"
import { startVersion } from "../../test/support/released/versions.ts"

const root = path.join(import.meta.dirname, "../..")
const run = (cwd: string, program: string, ...args: ReadonlyArray<string>): string =>
  execFileSync(program, args, { cwd, encoding: "utf8", stdio: ["ignore", "pipe", "inherit"], maxBuffer: 2 ** 30 })

const write = (file: string, value: unknown): void => writeFileSync(file, `${JSON.stringify(value, undefined, 2)}\n`)

/** The packages that a process needs to take locks on every server. */
const drivers = [
  ...["effect", "@effect/platform-node", "@effect/sql-mysql2", "@effect/sql-pg", "@effect/sql-sqlite-node"],
  ...["ioredis", "@aws-sdk/client-dynamodb", "@nats-io/kv", "@nats-io/transport-node"]
]

/** For the servers that only `npm run test:full` installs. They are `devDependencies`, which `npm test` leaves out. */
const furtherDrivers = ["@aws-sdk/client-s3", "@azure/storage-blob", "mongodb"]

/** Extracts the commit, installs its dependencies and builds it. */
const checkOut = (commit: string, checkout: string): void => {
  run(root, "git", "archive", "--output", path.join(checkout, "all.tar"), commit)
  run(checkout, "tar", "xf", "all.tar")
  run(checkout, "npm", "ci", "--include=dev", "--no-audit", "--no-fund", "--loglevel=error")
  run(checkout, "npm", "run", "--silent", "build")
}

/** Writes the minified package, and a lock file with the commit's versions of the drivers. */
const pack = async (checkout: string, folder: string, commit: string): Promise<void> => {
  const dist = path.join(checkout, "dist")
  const modules = readdirSync(dist, { recursive: true, encoding: "utf8" })
    .filter((file) =>
      /^(index|fromUrl|promises\/(index|fromUrl|jobs|sql|testing)|(fences|layers)\/[^/]+)\.js$/.test(file)
    )
  const bundle = await rolldown({
    input: Object.fromEntries(modules.map((file) => [file.slice(0, -3), path.join(dist, file)])),
    platform: "node",
    external: /^[^./]/
  })
  const packed = path.join(checkout, "packed/package")
  await bundle.write({ dir: packed, format: "esm", minify: true, chunkFileNames: "chunk-[hash].js" })
  await bundle.close()
  const { name, version } = JSON.parse(readFileSync(path.join(checkout, "package.json"), "utf8"))
  const exports = {
    ".": "./index.js",
    "./fromUrl": "./fromUrl.js",
    "./promises": "./promises/index.js",
    "./promises/fromUrl": "./promises/fromUrl.js",
    "./promises/jobs": "./promises/jobs.js",
    "./promises/sql": "./promises/sql.js",
    "./promises/testing": "./promises/testing.js",
    "./fences/*": "./fences/*.js",
    "./layers/*": "./layers/*.js"
  }
  write(path.join(packed, "package.json"), { name, version: `${version}-${commit}`, type: "module", exports })
  run(path.dirname(packed), "tar", "czf", path.join(folder, "effect-lock.tgz"), "package")

  cpSync(path.join(checkout, "package-lock.json"), path.join(folder, "package-lock.json"))
  const { packages } = JSON.parse(readFileSync(path.join(checkout, "package-lock.json"), "utf8"))
  const versionsOf = (names: ReadonlyArray<string>) =>
    names.flatMap((name) => {
      const found = packages[`node_modules/${name}`]
      return found === undefined ? [] : [[name, found.version]]
    })
  const dependencies = Object.fromEntries([...versionsOf(drivers), ["effect-lock", "file:effect-lock.tgz"]].sort())
  const devDependencies = Object.fromEntries(versionsOf(furtherDrivers))
  write(path.join(folder, "package.json"), { private: true, type: "module", dependencies, devDependencies })
  // Drops the unused packages from the lock file, and keeps the versions of the others.
  run(folder, "npm", "install", "--include=dev", "--ignore-scripts", "--no-audit", "--no-fund", "--loglevel=error")
}

/** Saves the records that the version leaves on each server, in fences and in marks. */
const writeRecords = (folder: string) =>
  Effect.gen(function*() {
    const records = path.join(folder, "records")
    mkdirSync(records)
    const version = yield* startVersion(folder)
    write(path.join(records, "notes.json"), yield* captureNotes(version))
    yield* Effect.forEach(allTestbeds, ({ isInstalled, scheme, store }) =>
      Effect.gen(function*() {
        if (!isInstalled) {
          return yield* Effect.die(new Error(`No server for ${scheme} is installed.`))
        }
        write(path.join(records, `${scheme}.json`), yield* capture(version, yield* store))
      }), { concurrency: 2, discard: true })
  }).pipe(Effect.scoped, Effect.provide(NodeServices.layer))

const [given = ""] = process.argv.slice(2)
const commit = run(root, "git", "rev-parse", "--short=7", `${given}^{commit}`).trim()
const folder = path.join(root, "test/released", commit)
// Fails if the folder exists: its records must stay as that version first wrote them.
mkdirSync(folder)
mkdirSync(path.join(root, ".tmp"), { recursive: true })
const checkout = mkdtempSync(path.join(root, ".tmp/released-"))
try {
  checkOut(commit, checkout)
  keepPrograms(checkout, folder)
  keepRights(checkout, folder)
  await keepTables(checkout, folder)
  await pack(checkout, folder, commit)
  await Effect.runPromise(writeRecords(folder))
  console.log(`${path.relative(root, folder)} is written: commit it`)
} catch (error) {
  rmSync(folder, { recursive: true, force: true })
  throw error
} finally {
  rmSync(checkout, { recursive: true, force: true })
}
