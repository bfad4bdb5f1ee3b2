/** An application's transactions in each library. `query` is the adapter that `assertHeld` documents for it. */
import { drizzle as drizzleOnMysql } from "drizzle-orm/mysql2"
import { drizzle as drizzleOnPg } from "drizzle-orm/node-postgres"
import { type Dialect, Kysely, MysqlDialect, PostgresDialect, sql } from "kysely"
import { type Application, drivers, mysqlPool, pgPool } from "./drivers.ts"

const kysely = (dialect: Dialect): Application => {
  const db = new Kysely({ dialect })
  return {
    transaction: (work) => db.transaction().execute((tx) => work((text) => sql.raw(text).execute(tx))),
    onPool: (text) => sql.raw(text).execute(db),
    close: () => db.destroy()
  }
}

export const libraries: Readonly<Record<"pg" | "mysql", Readonly<Record<string, (url: string) => Application>>>> = {
  pg: {
    pg: drivers.pg,
    Kysely: (url) => kysely(new PostgresDialect({ pool: pgPool(url) as never })),
    Drizzle: (url) => {
      const pool = pgPool(url)
      const db = drizzleOnPg({ client: pool })
      return {
        transaction: (work) => db.transaction((tx) => work((text) => tx.execute(text))),
        onPool: (text) => db.execute(text),
        close: () => pool.end()
      }
    }
  },
  mysql: {
    mysql2: drivers.mysql,
    Kysely: (url) => kysely(new MysqlDialect({ pool: mysqlPool(url).pool })),
    Drizzle: (url) => {
      const pool = mysqlPool(url)
      const db = drizzleOnMysql({ client: pool })
      return {
        transaction: (work) => db.transaction((tx) => work((text) => tx.execute(text))),
        onPool: (text) => db.execute(text),
        close: () => pool.end()
      }
    }
  }
}
