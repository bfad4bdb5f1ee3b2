/** `pg_advisory_lock` on pooled connections: a floor without contention, and a peer under contention. */
import { type Location, looping, type Session } from "../harness/Contestant.ts"

/** Each holder and each waiter occupies one connection of the pool. */
export const pooledAdvisory = async ({ pool: max = 3, url = "" }: Location): Promise<Session> => {
  const { Pool } = await import("pg")
  const pool = new Pool({ connectionString: url, max })
  const acquire = async (key: string) => {
    const client = await pool.connect()
    const call = (name: string) =>
      client.query({ name, text: `SELECT ${name}(hashtextextended($1, 0))`, values: [key] })
    await call("pg_advisory_lock")
    return () => call("pg_advisory_unlock").finally(() => client.release())
  }
  return { loop: looping(acquire), close: () => pool.end() }
}
