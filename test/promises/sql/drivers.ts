/** An application's transactions with `pg` and `mysql2` alone. A worker can import these without loading the ORMs. */
import { createPool } from "mysql2/promise"
import { Pool } from "pg"

export type Query = (text: string) => PromiseLike<unknown>

export interface Application {
  /** Commits if `work` resolves, and rolls back otherwise. */
  readonly transaction: <A>(work: (query: Query) => Promise<A>) => Promise<A>
  readonly onPool: Query
  readonly close: () => Promise<void>
}

export const pgPool = (url: string) => new Pool({ connectionString: url })

export const mysqlPool = (url: string) => createPool(url)

interface Client {
  query(text: string): Promise<unknown>
}

const applicationOn = (
  pool: Client & { end(): Promise<void> },
  connect: () => Promise<Client & { release(): void }>
): Application => ({
  transaction: async (work) => {
    const tx = await connect()
    try {
      await tx.query("BEGIN")
      const result = await work((text) => tx.query(text))
      await tx.query("COMMIT")
      return result
    } catch (error) {
      await tx.query("ROLLBACK")
      throw error
    } finally {
      tx.release()
    }
  },
  onPool: (text) => pool.query(text),
  close: () => pool.end()
})

export const drivers = {
  pg: (url: string): Application => {
    const pool = pgPool(url)
    return applicationOn(pool, () => pool.connect())
  },
  mysql: (url: string): Application => {
    const pool = mysqlPool(url)
    return applicationOn(pool, () => pool.getConnection())
  }
}
