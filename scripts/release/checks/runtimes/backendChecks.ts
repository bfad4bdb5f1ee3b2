/**
 * What must work on one runtime with one backend. Each check throws if it fails, and waits for replies, never for a time.
 */
import * as assert from "node:assert/strict"
import { readFileSync } from "node:fs"
import * as path from "node:path"
import { emptyFolder, type Project } from "../project.ts"
import { type Backend, deno, node, type Runtime } from "./matrix.ts"
import { commandLine, type Instance, outputOf, startInstance } from "./processes.ts"

export interface Subject {
  readonly project: Project
  readonly runtime: Runtime
  readonly backend: Backend
  readonly url: string
}

/** The checks by name, in the order in which they must run. */
export const backendChecks = (subject: Subject): Readonly<Record<string, () => Promise<unknown>>> => ({
  ...subject.backend.needsTable ? { migrate: () => command(subject, "migrate") } : {},
  "contention with Node": () => contention(subject),
  "a killed holder": () => killedHolder(subject),
  "list, inspect, break and jobs": () => operatorCommands(subject),
  ...subject.runtime === deno && !/^(file|sqlite):/.test(subject.url)
    ? { "no network permission": () => withoutNetwork(subject) }
    : {},
  ...subject.backend.conformance ? { "conformance tests": () => conformance(subject) } : {}
})

// -----------------------------------------------------------------------------
// internal
// -----------------------------------------------------------------------------

const command = ({ project, runtime, url }: Subject, ...args: ReadonlyArray<string>): Promise<string> =>
  outputOf(project, runtime, commandLine, ...args, "--url", url)

/** Waits for the lock, and returns its fencing token if the backend has tokens. */
const acquire = async (instance: Instance, key: string, how = "acquire"): Promise<bigint | undefined> => {
  const [word, token] = (await instance.ask(`${how} ${key}`)).split(" ")
  assert.equal(word, "acquired")
  return token ? BigInt(token) : undefined
}

const release = async (instance: Instance): Promise<void> => assert.equal(await instance.ask("release"), "released")

const contention = async ({ project, runtime, url }: Subject): Promise<void> => {
  await using own = startInstance(project, runtime, url)
  await using other = startInstance(project, node, url)
  for (const [key, holder, contender] of [["ours", own, other], ["theirs", other, own]] as const) {
    await acquire(holder, key)
    assert.equal(await contender.ask(`try ${key}`), "held")
    await Promise.all([acquire(contender, key), release(holder)])
    assert.equal(await holder.ask(`try ${key}`), "held")
    await release(contender)
  }

  const journal = path.join(emptyFolder(), "journal")
  const rounds = 10
  await Promise.all([own, other].map((instance) => instance.ask(`contend counter ${journal} ${rounds}`)))
  const turns = new RegExp(`^(enter (\\d+)\nleave \\2\n){${2 * rounds}}$`)
  assert.match(readFileSync(journal, "utf8"), turns)
  await Promise.all([own.finish(), other.finish()])
}

const killedHolder = async ({ project, runtime, url }: Subject): Promise<void> => {
  await using victim = startInstance(project, runtime, url)
  await using successor = startInstance(project, runtime, url)
  const before = await acquire(victim, "killed", "acquireShortLease")
  const [after] = await Promise.all([acquire(successor, "killed"), victim.kill()])
  if (before !== undefined) assert.ok(after !== undefined && after > before, `token ${after} follows ${before}`)
  await release(successor)
  await successor.finish()
}

const operatorCommands = async (subject: Subject): Promise<void> => {
  const { backend, project, runtime, url } = subject
  await using instance = startInstance(project, runtime, url)
  await acquire(instance, "books")
  if (!backend.cannotList) assert.match(await command(subject, "list"), /^books\b/m)
  const [, ownerId] = /"ownerId":"(\w+)"/.exec(await command(subject, "inspect", "books", "--json")) ?? []
  assert.ok(ownerId, "inspect shows the holder")
  await command(subject, "break", "books", ownerId, "--now")
  assert.equal(await instance.ask("awaitLoss"), "LockLost")
  await instance.ask("release")

  await instance.ask("runJob report")
  assert.match(await command(subject, "jobs", ...backend.cannotList ? ["report"] : []), /^report\b/m)
  await instance.finish()
}

const withoutNetwork = async ({ project, url }: Subject): Promise<void> => {
  const flags = ["run", "--allow-env", "--allow-read", "--allow-sys"]
  await using instance = startInstance(project, { ...deno, flags }, url)
  await assert.rejects(instance.ask("try books"), /Misconfigured: .*--allow-net/)
}

const conformance = async ({ project, runtime, url }: Subject): Promise<void> => {
  const { broken, passed } = JSON.parse(await outputOf(project, runtime, "conformance.ts", url))
  assert.deepEqual(broken, [])
  assert.ok(passed > 0, "no conformance test applies")
}
