/** The short form of `npm run torture`: every backend under fire, all at the same time, and a mutant that is caught. */
import { assert, describe, it } from "@effect/vitest"
import { Effect } from "effect"
import { isInstalled } from "../../support/servers/ServerProcess.ts"
import { sized } from "../../support/size.ts"
import { forgottenJobs, furtherGrounds, grounds } from "./arenas.ts"
import { mutant, mutantRun } from "./mutant.ts"
import { showReplay, showReport } from "./report.ts"
import { shortRun } from "./shortRun.ts"
import { torture } from "./torture.ts"

// Another one each day, and the same on the day that it failed.
const seed = process.env["EFFECT_LOCK_TORTURE_SEED"] ?? new Date().toISOString().slice(0, 10)

// Most of the cost is starting processes. The sample of test/stress/topologies also restarts Redis and fails it over.
const onlyInFull = sized<ReadonlyArray<string>>({ whole: [], sample: ["redis-forgetful", "redis-moving"] })

const millis = sized({ whole: shortRun.millis, sample: 8000 })

describe.concurrent("torture", () => {
  for (const ground of grounds.filter(({ name }) => !onlyInFull.includes(name))) {
    const isMissing = ground.program !== undefined && !isInstalled(ground.program)
    it.live.skipIf(isMissing)(`${ground.name} keeps its promises under fire`, () =>
      Effect.gen(function*() {
        const report = yield* torture({ ...shortRun, ground, millis, seed })
        const { counts, violations } = report
        process.stdout.write(`${showReport(report)}\n`)
        const isWell = violations.length === 0 && counts.writes > 0
        assert.isTrue(isWell, isWell ? "" : `${showReport(report)}\n${showReplay(report, millis / 1000)}`)
      }), 600_000)
  }

  it.live("a core that does not look whether its trust has run out is caught", () =>
    Effect.gen(function*() {
      const report = yield* torture({ ...mutantRun, seed, worker: yield* mutant })
      const caught = report.violations.filter(({ rule }) => rule === "R2")
      assert.isNotEmpty(caught, showReport(report))
      assert.match(caught[0]!.what, /the larger token/)
    }), 600_000)
})

const whole = sized<ReturnType<typeof describe.skipIf> | (() => void)>({
  whole: describe.skipIf(!isInstalled("redis-server")),
  sample: () => {}
})

whole("torture of jobs", { timeout: 600_000 }, () => {
  it.live("a job that runs again because the process that ran it has gone is caught", () =>
    Effect.gen(function*() {
      const run = { ...shortRun, millis: 120_000, every: [400, 700], untilCaught: "R8" } as const
      const report = yield* torture({ ...run, ground: forgottenJobs, seed })
      assert.isNotEmpty(report.violations.filter(({ rule }) => rule === "R8"), showReport(report))
    }))
})

whole("torture of parts", { concurrent: true, timeout: 600_000 }, () => {
  const run = { ...shortRun, ground: grounds.find(({ name }) => name === "redis")!, seed, permits: 4 }

  for (const beside of ["6233748", "ec0fc1f"]) {
    it.live(`redis keeps to the limit under fire, with ${beside} beside it`, () =>
      Effect.gen(function*() {
        const report = yield* torture({ ...run, beside })
        const { parts, violations } = report
        process.stdout.write(`${showReport(report)}\n`)
        const replay = showReplay(report, run.millis / 1000, ` --beside ${beside}`)
        assert.isTrue(violations.length === 0 && parts!.heldBeside! > 0, `${showReport(report)}\n${replay}`)
      }))
  }

  it.live("a Cluster keeps to the limit while slots move and masters are killed, with ec0fc1f beside it", () =>
    Effect.gen(function*() {
      const ground = furtherGrounds.find(({ name }) => name === "redis-cluster")!
      const report = yield* torture({ ...run, ground, millis: 60_000, beside: "ec0fc1f" })
      process.stdout.write(`${showReport(report)}\n`)
      assert.isEmpty(report.violations, `${showReport(report)}\n${showReplay(report, 60, " --beside ec0fc1f")}`)
    }))

  it.live("a backend that gives one permit too many is caught", () =>
    Effect.gen(function*() {
      // Without faults and with a long ttl, holders meet on a busy machine too.
      const ground = { ...run.ground, ttl: 5000, choices: [] }
      const report = yield* torture({ ...run, ground, millis: 120_000, flaw: "generous", untilCaught: "P1" })
      assert.isNotEmpty(report.violations.filter(({ rule }) => rule === "P1"), showReport(report))
    }))

  it.live("a backend that keeps the permits of dead holders beyond their ttl is caught", () =>
    Effect.gen(function*() {
      const report = yield* torture({ ...run, millis: 1, flaw: "lasting" })
      assert.isNotEmpty(report.violations.filter(({ rule }) => rule === "P3"), showReport(report))
    }))
})
