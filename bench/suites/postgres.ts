import { Effect } from "effect"
import { postgresProgram, postgresServer } from "../../test/support/servers/PostgresServer.ts"
import { atDistance } from "../harness/distance.ts"
import { withShortWarmUp } from "../harness/Effort.ts"
import { roundsTable } from "./rounds.ts"
import { entries, measured, sliced, type Suite } from "./Suite.ts"

export const postgres: Suite = {
  name: "postgres",
  programs: [postgresProgram],
  run: (wholeEffort, log) =>
    Effect.gen(function*() {
      const effort = withShortWarmUp(wholeEffort)
      const { port } = yield* postgresServer("fsync=on")
      const location = yield* atDistance({ url: `postgres://postgres@127.0.0.1:${port}/postgres` })
      return yield* Effect.promise(async () => {
        const all = await entries("floors/postgres.ts", "contestants/postgres.ts", "peers/postgres.ts")
        // The time of a commit varies with the disk, so these tables need longer slices.
        const pooled = {
          effort: { ...effort, slice: 4 * effort.slice },
          keys: 100,
          location: { ...location, pool: 10 },
          log
        }
        return measured([
          sliced({
            id: "postgres-sequential",
            title: "PostgreSQL: one caller after another",
            about: "Acquire and release one lock in a loop, with fsync on. effect-lock goes "
              + "through Effect's SqlClient, as does the second floor. The first uses the bare driver.",
            all,
            effort,
            keys: 1,
            log,
            location
          }),
          sliced({
            id: "postgres-keys",
            title: "PostgreSQL: 100 concurrent keys",
            about:
              "Each of 100 callers acquires and releases its own lock, on a pool of 10 connections, with fsync on.",
            all,
            ...pooled
          }),
          sliced({
            id: "postgres-new-keys",
            title: "PostgreSQL: a new key for each transaction",
            about: "Each of 100 callers locks a new key and inserts a row, on a pool of 10 connections, with fsync on.",
            all: await entries("contestants/postgresNewKeys.ts"),
            ...pooled
          }),
          roundsTable({
            id: "postgres-waiters",
            title: `PostgreSQL: ${effort.waiters} waiters in one process`,
            all,
            effort,
            log,
            location,
            work: 1
          })
        ])
      })
    })
}
