/**
 * A process that is in the middle of a long statement of PostgreSQL when it is killed: `worker.ts LOCATION fenced|bare SECONDS`.
 */
import * as NodeRuntime from "@effect/platform-node/NodeRuntime"
import * as NodeServices from "@effect/platform-node/NodeServices"
import { Console, Effect, Stdio } from "effect"
import { LockBackend } from "effect-lock"
import * as Sql from "effect-lock/layers/Sql"
import { clientOf, locksOn, on } from "../../support/backends/sqlClients.ts"
import { obey } from "../../support/children.ts"
import { withWatchedLock } from "../../support/watchedLock.ts"

const worker = Effect.fn(function*() {
  const stdio = yield* Stdio.Stdio
  const [location = "", kind = "", seconds = ""] = yield* stdio.args
  const client = yield* clientOf("postgres", location, 10_000)
  const backend = yield* locksOn(yield* clientOf("postgres", location, 0))
  const lease = yield* Effect.provideService(withWatchedLock("k", { ttl: "1500 millis" }), LockBackend, backend)
  yield* Console.log("held")
  const statement = client`SELECT pg_sleep(${Number(seconds)}), 'the long one'`
  yield* kind === "fenced" ? on(client)(Sql.fenced(lease)(statement)) : statement
})

obey(worker).pipe(Effect.scoped, Effect.provide(NodeServices.layer), NodeRuntime.runMain)
