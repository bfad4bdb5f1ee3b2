// `npm run stress -- topologies` increments a fenced counter under one lock, on each way to deploy Redis; see
// test/stress/topologies. By default it runs every topology with three seeds and two ttls, and then a control.
//
//   --topology failover    only these
//   --seeds a,b            a seed decides order and timing
//   --ttls 10,30           in seconds
//   --programs 6 --increments 50 --at-once 3
import { NodeServices } from "@effect/platform-node"
import { Effect, Layer, Logger } from "effect"
import { execFileSync } from "node:child_process"
import { showOutcomes } from "../../test/stress/topologies/report.ts"
import { topologies } from "../../test/stress/topologies/topologies.ts"
import { faultsOf, programs, run, type Trial } from "../../test/stress/topologies/trial.ts"
import { isInstalled } from "../../test/support/servers/ServerProcess.ts"
import { flagsOf } from "../flags.ts"

const main = async (): Promise<number> => {
  const values = flagsOf(import.meta.filename, {
    "topology": { type: "string" },
    "seeds": { type: "string" },
    "ttls": { type: "string", default: "10,30" },
    "programs": { type: "string", default: "6" },
    "increments": { type: "string", default: "50" },
    "at-once": { type: "string", default: "3" }
  })
  const names = values.topology?.split(",") ?? topologies.map(({ name }) => name)
  const chosen = topologies.filter(({ name }) => names.includes(name))
  if (chosen.length < names.length) {
    console.error(`--topology takes one or more of: ${topologies.map(({ name }) => name).join(", ")}`)
    return 2
  }
  if (!isInstalled("redis-server")) {
    console.error("redis-server is not installed")
    return 2
  }
  const seeds = values.seeds?.split(",") ?? Array.from({ length: 3 }, () => String(Math.floor(Math.random() * 1e9)))
  const ttls = values.ttls.split(",").map((seconds) => 1000 * Number(seconds))
  const count = Number(values.programs)
  const increments = Number(values.increments)
  const version = /v=(\S+)/.exec(execFileSync("redis-server", ["--version"], { encoding: "utf8" }))?.[1]
  console.log(
    `${count} processes × ${increments} increments, ttl ${values.ttls} s, seeds ${seeds.join(",")}; Redis ${version}, `
      + `Node ${process.versions.node}`
  )

  const trials = chosen.flatMap((topology) =>
    ttls.flatMap((ttl) => seeds.map((seed) => ({ topology, seed, ttl, increments })))
  )
  const perform = (trials: ReadonlyArray<Trial>, ...args: ReadonlyArray<"careless">) =>
    Effect.gen(function*() {
      const children = yield* programs(count, ...args)
      return yield* Effect.forEach(trials, (trial) =>
        Effect.tap(run(trial, children), (outcome) =>
          Effect.sync(() => {
            const faults = faultsOf(outcome)
            const { seed, topology, ttl } = trial
            const verdict = faults.length === 0 ? "ok" : `${faults.length} FAULTS, ${faults[0]}`
            console.log(
              `${args.join("")} ${topology.name}, seed ${seed}, ttl ${ttl / 1000} s: ${verdict} (${
                (outcome.millis / 1000).toFixed(1)
              } s)`.trim()
            )
          })), { concurrency: Number(values["at-once"]) })
    }).pipe(Effect.scoped, Effect.provide(Layer.merge(NodeServices.layer, Logger.layer([]))), Effect.runPromise)

  const outcomes = await perform(trials)
  // No long holds: without a working lock, two of them can make the fence refuse each other's writes for ever.
  const [control] = await perform([{ ...trials[0]!, isShort: true }], "careless")
  console.log(`\n${showOutcomes(outcomes)}`)
  const broken = outcomes.filter((outcome) => faultsOf(outcome).length > 0)
  for (const outcome of broken) console.log(`\n${faultsOf(outcome).slice(0, 10).join("\n")}`)
  // If the control finds no overlap, the trials could not have found one either.
  const shown = control!.overlaps.found.length
  console.log(
    `\n${broken.length} of ${outcomes.length} trials failed; the control, whose server grants every request, `
      + `found ${shown} overlaps`
  )
  return broken.length === 0 && shown > 0 ? 0 : 1
}

process.exitCode = await main()
