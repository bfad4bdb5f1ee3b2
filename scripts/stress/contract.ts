// `npm run stress -- contract` checks every law on every backend, each on a separate server, and prints a Markdown table.
// It takes some minutes. Progress goes to standard error. The exit code is 1 if a law is broken.
//
//   --only redis,etcd    only these backends
import { Duration, Effect, Logger, Stream } from "effect"
import { BackendLaws } from "effect-lock/testing"
import { execFileSync } from "node:child_process"
import { readFileSync } from "node:fs"
import * as path from "node:path"
import { type BackendUnderTest, everyForm, isMissing, type Make } from "../../test/support/everyBackend.ts"
import { flagsOf } from "../flags.ts"

const root = path.join(import.meta.dirname, "../..")

interface Column {
  readonly name: string
  readonly version: string
  readonly findings: ReadonlyMap<string, BackendLaws.Finding>
}

const versionOf = ({ version }: BackendUnderTest): string => {
  if (typeof version === "string") return version
  const [program = "", ...args] = version
  const output = execFileSync(program, args, { encoding: "utf8" })
  return `${path.basename(program)} ${/\d{4}-\d\d-\d\d|\d+\.\d+(\.\d+)?/.exec(output)?.[0] ?? output.trim()}`
}

type Environment = BackendLaws.LawEnvironment["Service"]

const environmentOf = (backend: BackendUnderTest, make: Make, rewind?: Environment["rewind"]) =>
  Effect.gen(function*() {
    return BackendLaws.LawEnvironment.make({
      first: yield* make("laws"),
      second: yield* make("laws"),
      withNamespace: make,
      rewind,
      ttl: backend.ttl,
      expirySlack: backend.slack,
      budget: Duration.seconds(10),
      contenders: 12,
      acquisitions: 60,
      positions: 40
    })
  })

const check = (backend: BackendUnderTest): Effect.Effect<Column> =>
  Effect.gen(function*() {
    const findings = new Map<string, BackendLaws.Finding>()
    const verify = (laws: ReadonlyArray<BackendLaws.Law>, environment: Environment) =>
      BackendLaws.verify(laws, { concurrency: 16 }).pipe(
        Stream.runForEach((finding) =>
          Effect.sync(() => {
            findings.set(finding.law.id, finding)
            if (finding._tag === "Broken") console.error(`${backend.name}: ${finding.violation.message}`)
          })
        ),
        Effect.provideService(BackendLaws.LawEnvironment, environment)
      )
    const { because = "", laws = [] } = backend.notClaimed ?? {}
    for (const law of BackendLaws.all) {
      if (laws.includes(law.id)) findings.set(law.id, { _tag: "Inapplicable", law, reason: because })
    }
    const claimed = BackendLaws.all.filter(({ id }) => !findings.has(id))
    yield* verify(claimed, yield* environmentOf(backend, yield* backend.start))
    if (backend.startRewinding !== undefined) {
      const { make, rewind } = yield* backend.startRewinding
      const environment = yield* environmentOf(backend, make, rewind)
      const left = BackendLaws.all.filter((law) =>
        findings.get(law.id)?._tag === "Inapplicable" && law.inapplicable(environment) === undefined
      )
      yield* verify(left, environment)
    }
    console.error(`${backend.name}: ${findings.size} laws checked`)
    return { name: backend.name, version: versionOf(backend), findings }
    // Silence the log: the laws lose leases on purpose.
  }).pipe(Effect.scoped, Effect.orDie, Effect.provide(Logger.layer([])))

const report = (columns: ReadonlyArray<Column>): string => {
  const reasons: Array<string> = []
  const noteOf = (reason: string): number => {
    if (!reasons.includes(reason)) reasons.push(reason)
    return reasons.indexOf(reason) + 1
  }
  const cell = (finding: BackendLaws.Finding | undefined): string => {
    switch (finding?._tag) {
      case "Kept":
        return "kept"
      case "Inapplicable":
        return `– (${noteOf(finding.reason)})`
      default:
        return "BROKEN"
    }
  }
  const isKeptByAll = ({ id }: BackendLaws.Law) => columns.every(({ findings }) => findings.get(id)?._tag === "Kept")
  const kept = BackendLaws.all.filter(isKeptByAll).map(({ claim, id }) => `| \`${id}\` | ${claim} |`)
  const differing = BackendLaws.all.filter((law) => !isKeptByAll(law)).map(({ claim, id }) =>
    `| \`${id}\` | ${claim} | ${columns.map(({ findings }) => cell(findings.get(id))).join(" | ")} |`
  )
  const { version } = JSON.parse(readFileSync(path.join(root, "node_modules/effect/package.json"), "utf8"))
  return [
    "# The laws, checked on each backend",
    "",
    `One run of all ${BackendLaws.all.length} laws of \`effect-lock/testing\`: Node.js ${process.version}, `
    + `effect ${version}, ${columns.map((column) => `${column.name}: ${column.version}`).join("; ")}.`,
    "",
    "## Not kept by all",
    "",
    `| law | claim | ${columns.map(({ name }) => name).join(" | ")} |`,
    `|---|---|${columns.map(() => "---|").join("")}`,
    ...differing,
    "",
    "Not applicable, because:",
    "",
    ...reasons.map((reason, index) => `${index + 1}. ${reason}`),
    "",
    "## Kept by all",
    "",
    "| law | claim |",
    "|---|---|",
    ...kept,
    ""
  ].join("\n")
}

const values = flagsOf(import.meta.filename, { only: { type: "string" } })
const only = values.only?.split(",")
const chosen = everyForm.filter(({ name }) => only?.includes(name) ?? true)
const unknown = only?.filter((name) => !chosen.some((backend) => backend.name === name)) ?? []
if (unknown.length > 0) {
  console.error(
    `There is no backend ${unknown.join(",")}. --only takes: ${everyForm.map(({ name }) => name).join(", ")}`
  )
  process.exit(1)
}
const missing = chosen.filter(isMissing)
if (missing.length > 0) {
  console.error(`not installed: ${missing.map(({ program }) => program).join(", ")}`)
  process.exit(1)
}
const columns = await Effect.runPromise(Effect.forEach(chosen, check, { concurrency: 4 }))
console.log(report(columns))
const broken = columns.flatMap(({ findings }) => [...findings.values()].filter(({ _tag }) => _tag === "Broken"))
console.log(`${columns.length} backends, ${broken.length} laws broken`)
process.exitCode = broken.length === 0 ? 0 : 1
