// `npm run stress -- ticks`: a job by the calendar on three machines, of which one is killed, told to end or stopped at each tick.
// Or all are replaced during a run, or are down over a tick; see test/stress/ticks. Every tick has to be done, and none again once
// the lock's record says that its run has ended.
//
//   npm run stress -- ticks                          about 20 minutes: 30 rounds of each of the first four faults, 10 of the others
//   npm run stress -- ticks --backend redis       only there; some of redis, postgresql, file
//   npm run stress -- ticks --fault kill,stop     only these; also terminate, stop-bystander, kill-once-done, kill-before-late,
//                                          deploy, down
//   npm run stress -- ticks --seed S              the same faults in the same order
//       [--rounds 30] [--jobs 1]           jobs that share the rounds of a backend, side by side
import { Cause, Effect, Exit } from "effect"
import { aimed, faults, showReport } from "../../test/stress/ticks/report.ts"
import { trial } from "../../test/stress/ticks/trial.ts"
import { furtherTestbeds, testbeds } from "../../test/stress/torture/testbeds.ts"
import { isInstalled } from "../../test/support/servers/ServerProcess.ts"
import { flagsOf } from "../flags.ts"

const known = ["redis", "postgresql", "file"]

const main = async (): Promise<number> => {
  const values = flagsOf(import.meta.filename, {
    rounds: { type: "string", default: "30" },
    jobs: { type: "string", default: "1" },
    backend: { type: "string", default: known.join() },
    fault: { type: "string", default: faults.join() },
    seed: { type: "string", default: String(Math.floor(Math.random() * 1e9)) }
  })
  const names = values.backend.split(",")
  const kinds = faults.filter((fault) => values.fault.split(",").includes(fault))
  const wrong = [values.rounds, values.jobs].find((each) => !/^[1-9]\d{0,3}$/.test(each))
  if (wrong !== undefined) {
    console.error(`${wrong} is not a number above 0`)
    return 2
  }
  if (kinds.length < values.fault.split(",").length || names.some((name) => !known.includes(name))) {
    console.error(`--backend is some of: ${known.join(", ")}; --fault of: ${faults.join(", ")}`)
    return 2
  }
  const chosen = [...testbeds, ...furtherTestbeds].filter(({ name }) => names.includes(name))
  const missing = chosen.filter(({ program }) => program !== undefined && !isInstalled(program))
  for (const { name, program } of missing) console.log(`${name} is left out: ${program} is not installed`)
  const played = chosen.filter((testbed) => !missing.includes(testbed))
  if (played.length === 0) return 2

  const { jobs, seed } = values
  const rounds = Number(values.rounds)
  console.log(`seed ${seed}, ${played.map(({ name }) => name).join(", ")}`)
  const progress = new Map<string, string>()
  const live = setInterval(() => console.log([...progress.values()].join(", ")), 30_000)
  // Whoever interrupts it leaves no server, no process that stands still and no disk behind.
  const stop = new AbortController()
  for (const signal of ["SIGINT", "SIGTERM"] as const) process.once(signal, () => stop.abort())
  const exit = await Effect.runPromiseExit(
    Effect.forEach(played, (testbed) =>
      Effect.scoped(trial({
        testbed,
        seed,
        every: 6,
        jobs: Number(jobs),
        faults: kinds.flatMap((fault) =>
          Array.from({ length: aimed.includes(fault) ? Math.ceil(rounds / 3) : rounds }, () => fault)
        ),
        onProgress: ({ again, left }) =>
          progress.set(
            testbed.name,
            `${testbed.name}: ${left} rounds left${again === 0 ? "" : `, ${again} done again`}`
          ),
        onWrong: (what) => console.log(`${testbed.name}: ${what}`)
      })), { concurrency: "unbounded" }),
    { signal: stop.signal }
  )
  clearInterval(live)
  if (Exit.isFailure(exit)) {
    if (!stop.signal.aborted) console.error(Cause.pretty(exit.cause))
    return stop.signal.aborted ? 130 : 1
  }
  const reports = exit.value
  for (const report of reports) console.log(`\n${showReport(report)}`)
  return reports.every(({ wrong }) => wrong.length === 0) ? 0 : 1
}

process.exitCode = await main()
