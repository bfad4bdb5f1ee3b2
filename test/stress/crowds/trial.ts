/** Starts a server, a relay and a worker, and checks what the worker has counted. */
import { Effect, type Scope } from "effect"
import * as Sql from "effect-lock/layers/Sql"
import * as path from "node:path"
import { startWorker } from "../../../src/cli/drill/workerProcess.ts"
import { visitor } from "../../support/backends/redisLocks.ts"
import { on, postgresClient } from "../../support/backends/sqlClients.ts"
import { postgresProgram, postgresServer } from "../../support/servers/PostgresServer.ts"
import { redisServer, slots } from "../../support/servers/RedisServer.ts"
import { relay } from "../../support/servers/relay.ts"
import { minio, nats, type Store } from "../../support/servers/stores.ts"
import { until } from "../../support/until.ts"
import { releasedCopy } from "../torture/packageCopies.ts"
import { checkCounts, type Server, type Verdict } from "./checker.ts"
import type { Played, Setup } from "./counts.ts"

export interface Testbed extends Server {
  readonly name: string
  readonly program: string
  readonly start: Effect.Effect<Pick<Setup, "port" | "url">, never, Scope.Scope>
  /** For a server that announces its address to clients: makes it announce the relay's port. */
  readonly announce?: (server: number, relay: number) => Effect.Effect<unknown>
}

const ofStore = ({ name, program, start, url }: Store): Testbed => ({
  name,
  program,
  isPipelined: false,
  start: Effect.map(start, ({ port }) => ({ port, url: url(port) }))
})

/** Each with the layer of its URL and no option. */
export const testbeds: ReadonlyArray<Testbed> = [
  {
    name: "redis",
    program: "redis-server",
    isPipelined: true,
    start: Effect.map(redisServer(), ({ port, url }) => ({ port, url }))
  },
  {
    // All callers of a key meet on one node, so one is enough.
    name: "redis-cluster",
    program: "redis-server",
    isPipelined: true,
    start: Effect.gen(function*() {
      const { port } = yield* redisServer("--cluster-enabled", "yes", "--cluster-announce-ip", "127.0.0.1")
      const { call } = yield* visitor(port)
      yield* call("CLUSTER", "ADDSLOTS", ...slots(0, 16_383))
      yield* until("the cluster is up", call("CLUSTER", "INFO"), (info) => String(info).includes("state:ok"))
      return { port, url: `redis+cluster://127.0.0.1:${port}` }
    }),
    announce: (server, relay) =>
      Effect.scoped(
        Effect.flatMap(visitor(server), ({ call }) => call("CONFIG", "SET", "cluster-announce-port", relay))
      )
  },
  {
    name: "postgresql",
    program: postgresProgram,
    isPipelined: false,
    jobsBeginWithin: 35,
    start: Effect.gen(function*() {
      const { port } = yield* postgresServer()
      yield* Effect.orDie(Effect.scoped(Effect.flatMap(postgresClient(port), (client) => on(client)(Sql.migrate()))))
      return { port, url: `postgres://postgres@127.0.0.1:${port}/postgres` }
    })
  },
  ofStore(nats),
  ofStore(minio)
]

export interface Options extends Omit<Setup, "port" | "url"> {
  readonly testbed: Testbed
  /** Milliseconds of a round trip. */
  readonly distance: number
  /** A version of `test/released` that runs instead of this version. */
  readonly released?: string | undefined
  readonly onVerdict?: (verdict: Verdict) => void
}

export interface Report {
  readonly testbed: string
  /** Milliseconds, as the relay and the worker have measured them. They are shown, not checked. */
  readonly roundTrip: number
  readonly standstill: number
  readonly verdicts: ReadonlyArray<Verdict>
}

export const trial = ({ distance, testbed, onVerdict, released, ...rest }: Options): Effect.Effect<Report> =>
  Effect.scoped(Effect.gen(function*() {
    const server = yield* testbed.start
    // In this process, which is idle: a crowd in the worker does not add latency.
    const { port, roundTrip } = yield* relay(server.port, { distance })
    yield* testbed.announce?.(server.port, port) ?? Effect.void
    const setup: Setup = { ...rest, port, url: server.url.replace(`127.0.0.1:${server.port}`, `127.0.0.1:${port}`) }
    const folder = released === undefined
      ? import.meta.dirname
      : path.join(yield* releasedCopy(released, "test/stress/crowds"), "test/stress/crowds")
    const verdicts: Array<Verdict> = []
    let standstill = 0
    const promised = distance <= 30 ? testbed : { isPipelined: testbed.isPipelined }
    const worker = yield* startWorker(
      [process.execPath, "--conditions=effect-lock-source", path.join(folder, "worker.ts"), JSON.stringify(setup)],
      {
        stderr: "inherit",
        onLine: (line) => {
          const played: Played = JSON.parse(line)
          standstill = played.standstill
          for (const verdict of checkCounts(played, promised)) {
            verdicts.push(verdict)
            onVerdict?.(verdict)
          }
        }
      }
    )
    yield* worker.ended
    if (worker.exit() !== 0) return yield* Effect.die(`the worker on ${testbed.name} ended with ${worker.exit()}`)
    return { testbed: testbed.name, roundTrip: roundTrip(), standstill, verdicts }
  }))
