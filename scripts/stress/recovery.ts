// `npm run stress -- recovery`: a process releases its locks just as its server goes away. It prints the time from the end
// of that outage until another process finds all keys free, and fails if one stays taken for half of its ttl.
//
//   --backend redis,postgres    only these; by default all that have a server and are installed
//   --keys 100
//   --outage 2500               how long the server is away, in milliseconds
//   --timeout 500               the operationTimeout, in milliseconds
//   --distance 0                a round trip, in milliseconds
//   --runs 5
import { Duration, Effect, Fiber, Logger, Option } from "effect"
import { Lock } from "effect-lock"
import { type OutageKind, outageKinds, twoProcesses } from "../../test/support/recovery.ts"
import { networkServers } from "../../test/support/servers/relayedServers.ts"
import { azurite, dynalite, minio, mongodb, nats } from "../../test/support/servers/stores.ts"
import { exitWithHelp, flagsOf } from "../flags.ts"

const flags = flagsOf(import.meta.filename, {
  backend: { type: "string" },
  keys: { type: "string", default: "100" },
  outage: { type: "string", default: "2500" },
  timeout: { type: "string", default: "500" },
  distance: { type: "string", default: "0" },
  runs: { type: "string", default: "5" }
})
const refuse = (problem: string) => exitWithHelp(import.meta.filename, problem)

for (const flag of ["keys", "outage", "timeout", "distance", "runs"] as const) {
  const min = flag === "distance" ? 0 : 1
  if (!/^\d+$/.test(flags[flag]) || Number(flags[flag]) < min) refuse(`--${flag} must be a whole number from ${min}.`)
}
const servers = networkServers([dynalite, nats, minio, mongodb, azurite]).filter(({ isInstalled }) => isInstalled)
const installed = servers.map(({ name }) => name)
const chosen = flags.backend?.split(",") ?? installed
if (chosen.some((name) => !installed.includes(name))) refuse(`--backend takes one or more of: ${installed.join(", ")}`)

const options = { ttl: 60_000 + 2 * Number(flags.outage), operationTimeout: Number(flags.timeout) }

/** The seconds until all keys are free; `Infinity` if one stays taken. */
const secondsToRecover = Effect.fnUntraced(function*(url: string, kind: OutageKind, run: number) {
  const { beginOutage, endOutage, inOwn, untilReleased } = yield* twoProcesses(url, Number(flags.distance))
  const keys = Array.from({ length: Number(flags.keys) }, (_, index) => `${kind}/${run}/${index}`)
  const leases = yield* inOwn(Effect.forEach(keys, (key) => Lock.withLock(key, options), { concurrency: 4 }))
  yield* beginOutage(kind)
  const callers = yield* Effect.forkChild(
    Effect.forEach(leases, ({ release }) => release, { concurrency: "unbounded" })
  )
  yield* Effect.sleep(Number(flags.outage))
  yield* endOutage
  const recovered = yield* Effect.forEach(keys, untilReleased, { concurrency: 4 }).pipe(
    Effect.timed,
    Effect.timeoutOption(options.ttl / 2)
  )
  yield* Fiber.join(callers)
  return Option.match(recovered, { onNone: () => Infinity, onSome: ([took]) => Duration.toSeconds(took) })
}, Effect.scoped)

const shown = (seconds: number): string => seconds === Infinity ? "STILL TAKEN" : `${seconds.toFixed(2)} s`

console.log(
  `| backend | outage | ${flags.keys} keys free after, median of ${flags.runs} | slowest |\n|---|---|--:|--:|`
)
for (const { name, url: start } of servers.filter(({ name }) => chosen.includes(name))) {
  await Effect.gen(function*() {
    const url = yield* start
    for (const kind of outageKinds) {
      const runs = Array.from({ length: Number(flags.runs) }, (_, run) => secondsToRecover(url, kind, run))
      const times = (yield* Effect.all(runs)).sort((a, b) => a - b)
      console.log(`| ${name} | ${kind} | ${shown(times[Math.floor(times.length / 2)]!)} | ${shown(times.at(-1)!)} |`)
      if (times.includes(Infinity)) process.exitCode = 1
    }
  }).pipe(Effect.scoped, Effect.provide(Logger.layer([])), Effect.runPromise)
}
