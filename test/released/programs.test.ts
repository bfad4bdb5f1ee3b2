/**
 * Programs written for a released version still work. Those that a page or an example still shows unchanged are left
 * out, because the tests in test/repo run them.
 */
import { assert, describe, it } from "@effect/vitest"
import { Effect } from "effect"
import { readFileSync } from "node:fs"
import * as path from "node:path"
import { type CodeBlock, complaintsAbout } from "../support/pages/CodeBlock.ts"
import { complaintsAboutTurns, firstProgramOf } from "../support/pages/firstProgram.ts"
import { released } from "../support/released/versions.ts"
import { isInstalled } from "../support/servers/ServerProcess.ts"
import { doublesIn, doublesOf } from "./doubles.ts"
import { frozenIn, isRun, programsOf } from "./programs.ts"
import { usesOf } from "./uses.ts"

const root = path.join(import.meta.dirname, "../..")

const programs = programsOf(root)
const shown = new Set(programs.map(({ code }) => code))

/** The files of an example belong together. */
const wholeOf = ({ file, line }: CodeBlock) => line === 1 ? path.dirname(file) : `${file}:${line}`

/** The programs that are no longer shown. A README's first program needs a server. */
const frozen = released("programs.md").map(([version, folder]) => {
  const kept = frozenIn(folder)
  const first = firstProgramOf(kept.filter(({ file }) => file === `${version}/README.md`))
  const changed = new Set(kept.filter(({ code }) => !shown.has(code)).map(wholeOf))
  return {
    first: [first.program, first.start].every(({ code }) => shown.has(code)) ? [] : [first],
    others: kept.filter((program) => program !== first.program && changed.has(wholeOf(program)))
  }
})

/** Objects that users write by hand, and callers that rely on their members. They are only compiled. */
const handWritten: ReadonlyArray<CodeBlock> = [
  ...released("uses.md").flatMap(([, folder]) => doublesIn(folder)),
  {
    ...{ file: "46b5c37/callers.ts", line: 1, info: "ts" },
    code: readFileSync(path.join(import.meta.dirname, "callers.ts"), "utf8")
  }
]

/** One example prints which of three machines runs a job, which was never promised. */
const withoutNames = (program: CodeBlock): CodeBlock =>
  program.file.endsWith("examples/job/main.ts")
    ? {
      ...program,
      code: program.code.replace("${machine} sends", "one sends").replaceAll(/: web-\d sends/g, ": one sends")
    }
    : program

const assertNone = (complaints: ReadonlyArray<string>) => {
  const broken = complaints.map((each) => `Programs written for ${each.replace("/", " no longer compile or run: ")}`)
  if (broken.length > 0) assert.fail(broken.join("\n"))
}

describe("programs written for a released version", () => {
  it("at least one released version has saved programs", () => assert.isNotEmpty(frozen))

  // One test for all, because a compilation for each would be slow.
  it("every saved program compiles, runs and prints its expected output", async () => {
    const firsts = frozen.flatMap(({ first }) => first.map(({ program }) => program))
    const compiled = [...firsts, ...handWritten]
    const all = [...compiled, ...frozen.flatMap(({ others }) => others.map(withoutNames))]
    assertNone(await complaintsAbout(all, (program) => !compiled.includes(program) && isRun(program), "ts"))
  })

  for (const first of frozen.flatMap(({ first }) => first)) {
    it.live.skipIf(!isInstalled("redis-server"))(
      `${first.program.file}: two processes of the first program take turns on Redis`,
      () => Effect.map(complaintsAboutTurns(first), assertNone)
    )
  }
})

describe("the check of released programs", () => {
  it("the check accepts additions, and reports a removed export or option, a narrower type and a new required member", async () => {
    const api = `effect-lock

LockOptions
  interface LockOptions {
    readonly ttl?: Duration.Input | undefined
    readonly lifetime?: Duration.Input | undefined
    readonly maxWaiters?: number | "all" | undefined
  }

unlock
  const unlock: (key: string) => void

withLock
  const withLock: (key: string | number) => Effect.Effect<Lease>
`
    const implemented = `effect-lock

Held
  interface Held {
    readonly _tag: "Held"
    readonly holders: ReadonlyArray<Holder>
    readonly retryAfter: Option.Option<Duration.Duration>
  }

Renewed
  interface Renewed {
    readonly _tag: "Renewed"
    readonly handle: string
  }
`
    const doubles = usesOf(implemented).map(([file, code]) => [file, doublesOf(code)] as const)
    const complaints = await complaintsAbout(
      [...usesOf(api), ...doubles].map(([file, code]) => ({ file, line: 1, info: "ts", code })),
      () => false,
      "ts"
    )
    assert.lengthOf(complaints, 5, complaints.join("\n"))
    assert.match(complaints[0]!, /no exported member named 'unlock'/)
    assert.match(complaints[1]!, /'lifetime' does not exist on type 'LockOptions'/)
    assert.match(complaints[2]!, /"all"[^]*LockOptions\["maxWaiters"\]/)
    assert.match(complaints[3]!, /'key'[^]*'string \| number'[^]*typeof withLock/)
    assert.match(complaints[4]!, /'grantedTtl' is missing[^]*required in type 'Renewed'/)
  })

  it("the check covers the methods, callbacks and times of async code", async () => {
    const [uses] = usesOf(`effect-lock/promises

Locks
  interface Locks extends AsyncDisposable {
    withLock(key: string, work: () => void): Promise<void>
    withLock(key: number, work: () => void): Promise<void>
    close(): Promise<void>
  }

Time
  type Time = number | \`\${number}w\`

Work
  type Work<A> = (held: string) => A

fromLayer
  const fromLayer: (layer: never) => Locks
`).map(([file, code]) => ({ file, line: 1, info: "ts", code }))
    const complaints = await complaintsAbout([uses!, { ...uses!, code: doublesOf(uses!.code) }], () => false, "ts")
    assert.lengthOf(complaints, 4, complaints.join("\n"))
    assert.match(complaints[0]!, /'key'[^]*Locks\["withLock"\]/)
    assert.match(complaints[1]!, /constraint 'Time'/)
    assert.match(complaints[2]!, /constraint 'Work<A>'/)
    assert.match(complaints[3]!, /'withLockIfAvailable' is missing/)
  })

  it("the check covers the options, the run and the status of a job in async code", async () => {
    const uses = usesOf(`effect-lock

Held
  interface Held {
    readonly _tag: "Held"
  }

effect-lock/promises

Held
  interface Held {
    readonly signal: AbortSignal
  }

effect-lock/promises/jobs

JobOptions
  type JobOptions = { readonly cron: string; readonly atMostFor: number } | { readonly every: number; readonly atMostFor: number }

JobStatus
  interface JobStatus {
    readonly lastTick: { readonly due: string; readonly late: boolean } | null
  }

Run
  interface Run extends Held {
    readonly due: Date
  }
`).map(([file, code]) => ({ file, line: 1, info: "ts", code }))
    const complaints = await complaintsAbout(uses, () => false, "ts")
    assert.lengthOf(complaints, 2, complaints.join("\n"))
    assert.match(complaints[0]!, /cron: string[^]*'JobOptions'/)
    assert.match(complaints[1]!, /'late' does not exist/)
  })
})
