/**
 * Statements that are written once for all databases. `:name` stands for a text, `#name` for an integer, and `{table}`
 * for the lock table.
 */
import type { Dialect } from "./client.ts"
import { bytes } from "./mysql.ts"

/** A statement's parameters, by name. */
export type Values = Readonly<Record<string, string | number | bigint>>

/** A statement in one dialect. */
export interface Compiled {
  readonly text: string
  readonly paramsOf: (values: Values) => ReadonlyArray<unknown>
  /** Whether one more parameter follows, `{notifies}`, which `notifying` adds. */
  readonly notifies: boolean
}

/** `table` is quoted. */
export const compile = (dialect: Dialect, statement: string, table: string): Compiled => {
  const names: Array<string> = []
  const numbers = new Map<string, number>()
  const numbered = statement.replace(/(?<!:)[:#][a-z]\w*/g, (name) => {
    if (dialect === "mysql" || !numbers.has(name)) numbers.set(name, names.push(name))
    const [number, isText] = [numbers.get(name), name.startsWith(":")]
    if (dialect === "pg") return `$${number}::${isText ? "text" : "bigint"}`
    if (dialect === "mysql") return isText ? "?" : "CAST(? AS SIGNED)"
    return isText ? `?${number}` : `CAST(?${number} AS INTEGER)`
  })
  return {
    // The table is filled in last, because its name may contain anything.
    text: numbered.replace("{notifies}", () => `$${names.length + 1}`).replaceAll("{table}", () => table),
    paramsOf: (values) =>
      names.map((name) => {
        const value = String(values[name.slice(1)])
        return dialect === "mysql" && name.startsWith(":") ? bytes(value) : value
      }),
    notifies: statement.includes("{notifies}")
  }
}
