import { Effect } from "effect"
import { postgresProgram, postgresServer } from "../../test/support/servers/PostgresServer.ts"
import { atDistance } from "../harness/distance.ts"
import { roundsTable } from "./rounds.ts"
import { entries, measured, sliced, type Suite } from "./Suite.ts"

export const postgres: Suite = {
  name: "postgres",
  programs: [postgresProgram],
  run: (effort, log) =>
    Effect.gen(function*() {
      const { port } = yield* postgresServer()
      const location = yield* atDistance({ url: `postgres://postgres@127.0.0.1:${port}/postgres` })
      return yield* Effect.promise(async () => {
        const all = await entries("floors/postgres.ts", "contestants/postgres.ts", "peers/postgres.ts")
        return measured([
          sliced({
            id: "postgres-sequential",
            title: "PostgreSQL: one caller after another",
            about: "Acquire and release one lock in a loop, without waiting for the disk. effect-lock goes "
              + "through Effect's SqlClient, as does the second floor. The first uses the bare driver.",
            ...{ all, effort, keys: 1, log, location }
          }),
          roundsTable({
            id: "postgres-waiters",
            title: `PostgreSQL: ${effort.waiters} waiters in one process`,
            ...{ all, effort, log, location, work: 1 }
          })
        ])
      })
    })
}
