/** What the table of `table.ts` needs of a backend, and the parts from which its stores are built. */
import { Effect, type Scope } from "effect"
import { LockBackend } from "effect-lock"
import * as SqlLock from "effect-lock/layers/Sql"
import type { SqlClient } from "effect/sql/SqlClient"
import { on, type Open, rewriting } from "../backends/sqlClients.ts"
import type { VirtualTime } from "./virtualTime.ts"

type Service = LockBackend["Service"]

/** Opens the backend of one more process. It runs in virtual time. */
export type OpenProcess = Effect.Effect<Service, unknown, Scope.Scope>

/** Starts a store whose clock is `time`. It runs in real time. */
export type Store = (time: VirtualTime) => Effect.Effect<OpenProcess, unknown, Scope.Scope>

/** Adds a round trip of 1 ms. */
export const distant = <A, E, R>(send: Effect.Effect<A, E, R>): Effect.Effect<A, E, R> =>
  send.pipe(Effect.delay(0.5), Effect.tap(Effect.sleep(0.5)))

/** Sends each operation of a backend through `send`. */
export const through = (send: <A, E>(operation: Effect.Effect<A, E>) => Effect.Effect<A, E>) => (inner: Service) =>
  LockBackend.make({
    ...inner,
    tryAcquire: (request) => send(inner.tryAcquire(request)),
    renew: (request) => send(inner.renew(request)),
    release: (request) => send(inner.release(request)),
    inspect: (request) => send(inner.inspect(request))
  })

// The backend would recognize Node's SQLite client, and send its statements past the rewriting.
const disguised = (client: SqlClient): SqlClient =>
  new Proxy(client, { has: (target, name) => !String(name).includes("sqlite-node") && name in target })

/** A real database, whose statements get the virtual time in place of the server's. */
export const sqlStore = (database: Effect.Effect<Open, unknown, Scope.Scope>): Store => (time) =>
  Effect.gen(function*() {
    const client = rewriting(disguised(yield* Effect.flatten(database)), (text) => {
      const now = new Date(time.wall()).toISOString().replace("T", " ").replace("Z", "")
      return text.replaceAll("clock_timestamp()", `(timestamptz '${now}Z')`)
        .replaceAll("UTC_TIMESTAMP(6)", `CAST('${now}' AS DATETIME(6))`)
        .replaceAll("julianday('now')", `julianday('${now}')`)
    })
    yield* on(client)(SqlLock.migrate())
    return Effect.flatMap(time.atOnce(on(client)(SqlLock.make())), through((send) => distant(time.atOnce(send))))
  })
