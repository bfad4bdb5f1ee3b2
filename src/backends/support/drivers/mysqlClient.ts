/**
 * Loads Effect's client for MySQL.
 */
import type * as MysqlClient from "@effect/sql-mysql2/MysqlClient"
import { checkEffectVersion, type Driver, load } from "./load.ts"

export const mysqlClient: Driver<typeof MysqlClient> = load<typeof MysqlClient>(
  "@effect/sql-mysql2",
  ["layer"],
  async () => {
    try {
      return await import("@effect/sql-mysql2/MysqlClient")
    } catch (error) {
      return Promise.reject(error)
    }
  }
).pipe(checkEffectVersion("@effect/sql-mysql2", ({ MysqlClient }) => MysqlClient))
