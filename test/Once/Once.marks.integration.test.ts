/** Marks in real stores that fold case or limit the length of names. */
import { NodeServices } from "@effect/platform-node"
import { describe, it } from "@effect/vitest"
import { Effect } from "effect"
import { KeyValueStore } from "effect/persistence"
import { SqlClient } from "effect/sql/SqlClient"
import { mkdtempSync, rmSync } from "node:fs"
import { tmpdir } from "node:os"
import * as path from "node:path"
import { mysqlDatabase, mysqls } from "../support/backends/sqlDatabases.ts"
import { keepsApart } from "./marks.ts"

describe("the mark of a step in a real store", () => {
  it.live("similar keys have separate marks in files", () =>
    Effect.gen(function*() {
      const folder = yield* Effect.acquireRelease(
        Effect.sync(() => mkdtempSync(path.join(tmpdir(), "effect-lock-marks-"))),
        (folder) => Effect.sync(() => rmSync(folder, { recursive: true }))
      )
      const store = KeyValueStore.KeyValueStore.pipe(Effect.provide(KeyValueStore.layerFileSystem(folder)))
      yield* keepsApart(yield* Effect.provide(store, NodeServices.layer))
    }))

  for (const server of mysqls) {
    it.live.skipIf(!server.isThere)(
      `similar keys have separate marks in a table of ${server.name}`,
      () =>
        Effect.gen(function*() {
          const client = yield* yield* mysqlDatabase(server)
          yield* client`ALTER DATABASE CHARACTER SET utf8mb4 COLLATE utf8mb4_general_ci`.unprepared
          const store = KeyValueStore.KeyValueStore.pipe(
            Effect.provide(KeyValueStore.layerSql()),
            Effect.provideService(SqlClient, client)
          )
          yield* keepsApart(yield* store)
        })
    )
  }
})
