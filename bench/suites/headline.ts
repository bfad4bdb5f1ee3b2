/** The figures that the project's README quotes, as medians of three runs. */
import { Effect, type Scope } from "effect"
import { readFileSync } from "node:fs"
import { postgresProgram } from "../../test/support/servers/PostgresServer.ts"
import type { Effort } from "../harness/Effort.ts"
import { medianOfThree } from "../harness/repeated.ts"
import type { Results, Table } from "../harness/Table.ts"
import { headlineId, quotedInText, quotedRows, solePeers } from "../headline.ts"
import { fastestPeer } from "../summary.ts"
import { distanceTables } from "./distance.ts"
import { postgresParts } from "./postgres.ts"
import { isWanted, type Selection, type Suite } from "./Suite.ts"

/** The quoted contestants, each beside the best peer of the published table. Three runs of all peers would take long. */
const quotedSelection = (): Selection => {
  const { tables }: Results = JSON.parse(readFileSync(new URL("../results/distance.json", import.meta.url), "utf8"))
  const selection = new Map<string, Set<string>>()
  const add = (id: string, name: string) => selection.set(id, (selection.get(id) ?? new Set<string>()).add(name))
  for (const [id, name] of [...quotedRows, ...quotedInText]) add(id, name)
  for (const [id] of quotedRows) {
    const peer = solePeers.get(id) ?? fastestPeer(tables.find((table) => table.id === id)?.rows ?? [])?.name
    if (peer === undefined) throw new Error(`bench/results has no peer in ${id}. Run the suite distance first`)
    add(id, peer)
  }
  return selection
}

const runOnce = Effect.fnUntraced(function*(
  effort: Effort,
  log: (line: string) => void
): Effect.fn.Return<ReadonlyArray<Table>, never, Scope.Scope> {
  const selection: Selection = new Map([...quotedSelection()].filter(([id]) => isWanted(headlineId(id))))
  const tables = [...yield* distanceTables(effort, log, selection)]
  const needsLocalPostgres = [...selection.keys()].some((id) => id.startsWith("postgres-"))
  for (const { id, measure } of needsLocalPostgres ? yield* postgresParts(effort, log, selection) : []) {
    if (selection.has(id)) tables.push(yield* Effect.promise(measure))
  }
  return tables.map((table) => ({ ...table, id: headlineId(table.id), charts: [] }))
})

export const headline: Suite = {
  name: "headline",
  programs: ["redis-server", postgresProgram],
  run: (effort, log) => medianOfThree(runOnce(effort, log), log)
}
