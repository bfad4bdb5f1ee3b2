import { SqliteClient } from "@effect/sql-sqlite-node"
import { Layer } from "effect"
import * as SqlLock from "effect-lock/layers/Sql"
import * as path from "node:path"
import { variants } from "./effectLoop.ts"

export const contestants = variants(
  ({ directory = "" }, defaults) =>
    SqlLock.layer({ defaults }).pipe(
      Layer.merge(Layer.effectDiscard(SqlLock.migrate())),
      Layer.provide(SqliteClient.layer({ filename: path.join(directory, "locks.db") })),
      Layer.orDie
    )
)
