/**
 * The packed package, installed in an empty project, on each runtime and backend of `matrix.ts`. Each combination gets
 * a new server. Cloudflare's workerd gets only a short check, as does the Node that runs all other tests.
 */
import { Effect } from "effect"
import * as assert from "node:assert/strict"
import { cpSync } from "node:fs"
import * as path from "node:path"
import { read } from "../../../../test/support/pages/pages.ts"
import { asTested, type Complaints, type Project, projectWith, root } from "../project.ts"
import { backendChecks } from "./backendChecks.ts"
import { type Backend, backends, node, type Runtime, runtimes as allRuntimes, table } from "./matrix.ts"
import { page, runtimeChecks } from "./runtimeChecks.ts"
import { onWorkerd } from "./workerd.ts"

/** `only` names runtimes, backends or both. Among the backends, `programs` selects the checks that need none. */
export const runtimes = async (only: ReadonlyArray<string>): Promise<Complaints> => {
  const runtimeIds = [...allRuntimes, node].map(({ id }) => id).concat("workerd")
  const backendIds = backends.map(({ id }) => id).concat("programs")
  const known = [...runtimeIds, ...backendIds]
  const unknown = only.filter((id) => !known.includes(id))
  if (unknown.length > 0) return [`--only does not know ${unknown.join(", ")}. It takes: ${known.join(", ")}`]
  const selects = (ids: ReadonlyArray<string>, id: string) => only.includes(id) || !ids.some((id) => only.includes(id))
  const isSelected = (runtime: string, backend: string) => selects(runtimeIds, runtime) && selects(backendIds, backend)

  const withPrograms = [...allRuntimes, node].filter(({ id }) => isSelected(id, "programs"))
  const withWorkerd = isSelected("workerd", "programs")
  const combinations = backends.flatMap((backend) =>
    allRuntimes.filter(({ id }) => isSelected(id, backend.id)).map((runtime) => ({ runtime, backend }))
  )
  if (withPrograms.length + combinations.length === 0 && !withWorkerd) return ["--only selects no check"]

  const project = await newProject()
  const complaints = await runChecks("the manual", { "its table": checkTable })
  for (const runtime of withPrograms) {
    complaints.push(...await runChecks(runtime.title, runtimeChecks(project, runtime)))
  }
  if (withWorkerd) complaints.push(...await runChecks("workerd", { "locks in memory": () => onWorkerd(project) }))
  // The checks mostly wait for leases to expire, so three combinations fit on two cores.
  const onBackends = Effect.forEach(combinations, ({ backend, runtime }) => onBackend(project, runtime, backend), {
    concurrency: 3
  })
  return [...complaints, ...(await Effect.runPromise(onBackends)).flat()]
}

// -----------------------------------------------------------------------------
// internal
// -----------------------------------------------------------------------------

const drivers = [
  "@effect/platform-node",
  "@effect/sql-pg",
  "@effect/sql-sqlite-node",
  "@google-cloud/storage",
  "@kubernetes/client-node",
  "ioredis"
]

const newProject = async (): Promise<Project> => {
  // Effect's packages are released together, under one version.
  const platformBun = asTested("@effect/platform-node").replace("platform-node", "platform-bun")
  const project = await projectWith(...drivers, platformBun)
  cpSync(path.join(root, "test/repo/runtimes"), project.folder, { recursive: true })
  project.write("memory.ts", read("test/repo/package/memory.ts"))
  return project
}

const checkTable = async (): Promise<void> =>
  assert.ok(read(page).includes(`\n\n${table}\n`), `${page} needs:\n${table}`)

const onBackend = (project: Project, runtime: Runtime, backend: Backend): Effect.Effect<Complaints> => {
  const title = `${runtime.title}, ${backend.title}`
  return backend.start.pipe(
    Effect.flatMap((url) => Effect.promise(() => runChecks(title, backendChecks({ project, runtime, backend, url })))),
    Effect.scoped,
    Effect.catchDefect((error) => Effect.succeed([`${title}: the server did not start: ${error}`]))
  )
}

/** Runs checks one after another, and prints their progress to standard error. */
const runChecks = async (
  title: string,
  checks: Readonly<Record<string, () => Promise<unknown>>>
): Promise<Array<string>> => {
  const complaints: Array<string> = []
  for (const [name, check] of Object.entries(checks)) {
    const start = performance.now()
    const complaint = await check().then(() => undefined, (error: unknown) => `${title}, ${name}: ${error}`)
    if (complaint !== undefined) complaints.push(complaint)
    const seconds = Math.round((performance.now() - start) / 1000)
    console.error(`${complaint === undefined ? "passed" : "FAILED"}  ${title}: ${name} (${seconds} s)`)
  }
  return complaints
}
