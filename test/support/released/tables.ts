/** The SQL tables as released versions created them. The statements are saved once, and never regenerated. */
import { readFileSync, writeFileSync } from "node:fs"
import * as path from "node:path"
import { pathToFileURL } from "node:url"
import type { Dialect } from "../../../src/backends/sql/pool/client.ts"
import type { Column } from "../../../src/backends/sql/table/addedColumns.ts"
import { released } from "./versions.ts"

/** The statements that made each of them, by dialect. */
interface Tables {
  readonly locks: Readonly<Record<Dialect, ReadonlyArray<string>>>
  readonly fences: Readonly<Record<Dialect, ReadonlyArray<string>>>
}

const file = "tables.json"

/** Writes the tables of a built checkout into the folder of its release. */
export const freeze = async (checkout: string, folder: string): Promise<void> => {
  const of = async (module: string) => {
    const { ddl } = await import(pathToFileURL(path.resolve(checkout, "dist", module)).href)
    return Object.fromEntries(["pg", "mysql", "sqlite"].map((dialect) => [dialect, [ddl(dialect)].flat()]))
  }
  const tables = { locks: await of("layers/Sql.js"), fences: await of("fences/Sql.js") }
  writeFileSync(path.join(folder, file), `${JSON.stringify(tables, undefined, 2)}\n`)
}

/** Every release whose tables were kept, by the name of its folder. */
export const releases: ReadonlyArray<readonly [version: string, tables: Tables]> = released(file)
  .map(([version, folder]) => [version, JSON.parse(readFileSync(path.join(folder, file), "utf8"))])

/** A column such as a later version may add, with a name that no version will use. */
export const later: Column = {
  name: "of_a_later_version",
  pg: "jsonb NOT NULL DEFAULT '{}'",
  mysql: "VARCHAR(100) NOT NULL DEFAULT '{}'",
  sqlite: "TEXT NOT NULL DEFAULT '{}'"
}
