/** Runs each situation with one loaded copy of the package and with two, and compares the outcomes. */
import { afterAll, assert, beforeAll, describe, it } from "@effect/vitest"
import { globSync, mkdtempSync, readFileSync, realpathSync, rmSync } from "node:fs"
import { tmpdir } from "node:os"
import * as path from "node:path"
import { isDeepStrictEqual } from "node:util"
import { subpaths } from "../../../effect3/library.mjs"
import { succeed } from "../../support/command.ts"
import { allSubpaths } from "../api/subpaths.ts"
import { exemptions } from "./exemptions.ts"
import { install } from "./installations.ts"
import type { Pair, Report, Row } from "./run.ts"
import { exceptions, type Expectation } from "./situation.ts"

const root = path.join(import.meta.dirname, "../../..")
const project = realpathSync(mkdtempSync(path.join(tmpdir(), "effect-lock-copies-")))

/** Runs the situations for each pair of folders, in one new process. */
const reportsOf = async <Name extends string>(pairs: Record<Name, Pair>): Promise<Record<Name, Report>> => {
  const args = [path.join(import.meta.dirname, "run.ts"), JSON.stringify(pairs)]
  return JSON.parse((await succeed(process.execPath, args, { cwd: project })).stdout)
}

const runAll = async () => {
  const { current: [current, currentAgain], release: [release, releaseAgain] } = await install(project)
  const [alone, withRelease] = await Promise.all([
    reportsOf({ one: { app: current, library: current }, two: { app: current, library: currentAgain } }),
    // The release comes first, so that it runs without the globals of this version.
    reportsOf({
      twoOfRelease: { app: release, library: releaseAgain },
      besideOlderLibrary: { app: current, library: release },
      besideOlderApp: { app: release, library: current }
    })
  ])
  return { ...alone, ...withRelease, folders: { current, release } }
}

let all: Awaited<ReturnType<typeof runAll>>

beforeAll(async () => void (all = await runAll()))

afterAll(() => rmSync(project, { recursive: true, force: true }))

/** The situations of a report in which `isWrong` is true, each as a line for the failure's message. */
const wrongIn = ({ rows }: Report, isWrong: (row: Row) => boolean) =>
  rows.filter(isWrong).map(({ family, name, outcome }) => `${family}: ${name}: ${JSON.stringify(outcome)}`)

const isRefused = (outcome: unknown): outcome is string => typeof outcome === "string" && outcome.startsWith("refused:")

const fitsTwoCopies = (outcome: unknown, { expected, withTwo }: Expectation): boolean =>
  withTwo === "refused"
    ? isRefused(outcome) && /let one package install and re-export|makeStore\(\{ clock \}\)/.test(outcome)
    : isDeepStrictEqual(outcome, withTwo === undefined ? expected : exceptions[withTwo])

describe("this version", () => {
  it("has the expected outcomes with one copy", () =>
    assert.deepStrictEqual(wrongIn(all.one, ({ expected, outcome }) => !isDeepStrictEqual(outcome, expected)), []))

  it.for(["Effect 4", "async code", "Effect 3", "Effect 3 by require"])(
    "has the same outcomes with two copies, or refuses with a remedy, apart from the exceptions: %s",
    (family) => {
      assert.isTrue(all.two.rows.some((row) => row.family === family))
      assert.deepStrictEqual(wrongIn(all.two, (row) => row.family === family && !fitsTwoCopies(row.outcome, row)), [])
    }
  )

  it("has a situation or an exemption for each exported function", async () => {
    const files = [
      ...allSubpaths().map(([, file]) => ["effect-lock", file] as const),
      ...["index", ...subpaths].map((name) => ["effect-lock-effect3", `effect3/src/${name}.ts`] as const)
    ]
    // A function that several modules export has several names.
    const namesOf = new Map<unknown, Array<string>>()
    for (const [packageName, file] of files) {
      const module = `${packageName}/${/src\/(.+)\.ts$/.exec(file)![1]}`
      for (const [name, value] of Object.entries(await import(path.join(root, file)))) {
        if (typeof value === "function") namesOf.set(value, [...namesOf.get(value) ?? [], `${module} ${name}`])
      }
    }
    const exempt = Object.values(exemptions).flatMap(Object.entries<string>)
      .flatMap(([module, names]) => names.split(" ").map((name) => ({ module, name })))
    const matches = (exported: string, { module, name }: typeof exempt[number]) =>
      module.endsWith("/")
        ? exported.startsWith(module) && exported.endsWith(` ${name}`)
        : exported === `${module} ${name}`
    const isCovered = (name: string) => all.two.used.includes(name) || exempt.some((each) => matches(name, each))
    assert.deepStrictEqual([...namesOf.values()].filter((names) => !names.some(isCovered)).flat(), [])
    const exported = [...namesOf.values()].flat()
    assert.deepStrictEqual(exempt.filter((each) => !exported.some((name) => matches(name, each))), [])
  })
})

describe("compared with two copies of the last release, no outcome is worse", () => {
  /** The release has no CommonJS, so its copy that is imported stands in for one that is required. */
  const outcomeIn = ({ rows }: Report, { family, name }: Row) =>
    rows.find((row) => row.name === name && row.family === family.replace(" by require", ""))!.outcome

  /** 0 as with one copy, 1 for a refusal, 2 for a refusal in the log, and 3 for anything else. */
  const harmOf = (outcome: unknown, row: Row): number => {
    if (isDeepStrictEqual(outcome, row.expected)) return 0
    if (isRefused(outcome)) return 1
    return outcome === "refused in the log" ? 2 : 3
  }

  it("and most situations work in that release, so that the comparison means something", () => {
    const { rows } = all.twoOfRelease
    assert.isBelow(rows.filter((row) => harmOf(row.outcome, row) === 3).length, rows.length / 3)
  })

  it.for(
    [
      ["with two copies of this version", "two"],
      ["if only the application has this version", "besideOlderLibrary"],
      ["if only the library has this version", "besideOlderApp"]
    ] as const
  )("%s", ([, report]) => {
    const isWorse = (row: Row) => harmOf(row.outcome, row) > harmOf(outcomeIn(all.twoOfRelease, row), row)
    assert.deepStrictEqual(wrongIn(all[report], isWorse), [])
  })
})

it("the two packages have the same symbols in common as in the last release", () => {
  const symbolsIn = (folder: string, packageName: string) => {
    const cwd = path.join(folder, packageName)
    const code = globSync("{,*/}*.{js,mjs}", { cwd }).map((file) => readFileSync(path.join(cwd, file), "utf8")).join("")
    return new Set(code.match(/(?<=Symbol\.for\(["`])effect-lock\/[\w/]+/g))
  }
  const inCommon = (folder: string) => {
    const ofEffect3 = symbolsIn(folder, "effect-lock-effect3")
    return [...symbolsIn(folder, "effect-lock")].filter((name) => ofEffect3.has(name)).sort()
  }
  assert.deepStrictEqual(inCommon(all.folders.current), inCommon(all.folders.release))
  // The other names begin with the package's own.
  const names = all.two.globals.filter((name) => name.endsWith("/leasesByScope"))
  assert.sameMembers(names, ["effect-lock/leasesByScope", "effect-lock-effect3/leasesByScope"])
})
