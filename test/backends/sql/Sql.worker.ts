/**
 * A process with some callers of one lock: `worker.ts DATABASE LOCATION CALLERS ROUNDS TTL`, where LOCATION is a port and a
 * database's name, or a file, and times are in milliseconds.
 *
 * Its journal is a table in the same database, written in separate transactions.
 */
import * as NodeRuntime from "@effect/platform-node/NodeRuntime"
import * as NodeServices from "@effect/platform-node/NodeServices"
import { Effect, Stdio } from "effect"
import { LockBackend } from "effect-lock"
import { clientOf, locksOn } from "../../support/backends/sqlClients.ts"
import { obey } from "../../support/children.ts"
import { journalRounds } from "../../support/journalRounds.ts"

const worker = Effect.fn(function*(next: Effect.Effect<string>) {
  const stdio = yield* Stdio.Stdio
  const [kind = "", location = "", callers = "", rounds = "", ttl = ""] = yield* stdio.args
  const journal = yield* clientOf(kind, location, 10_000)
  const backend = yield* locksOn(yield* clientOf(kind, location, 0), {
    wakeUp: kind === "postgres" ? "listen" : "poll"
  })
  const write = (what: string) => journal`INSERT INTO journal (what) VALUES (${what})`
  const options = { ttl: Number(ttl), outageBudget: "1 minute" } as const
  yield* journalRounds(next, { callers: Number(callers), rounds: Number(rounds), options }, write).pipe(
    Effect.provideService(LockBackend, backend)
  )
})

obey(worker).pipe(Effect.scoped, Effect.provide(NodeServices.layer), NodeRuntime.runMain)
