import { pooledAdvisory } from "../floors/pooledAdvisory.ts"
import { type Contestant, type Location, looping, polling, type Session } from "../harness/Contestant.ts"

/** The same for all contestants. */
const ttl = 10_000

export const verrouLocks = async ({ pool = 3, url = "" }: Location) => {
  const { default: knex } = await import("knex")
  const { Verrou } = await import("@verrou/core")
  const { knexStore } = await import("@verrou/core/drivers/knex")
  const connection = knex({ client: "pg", connection: url, pool: { min: 1, max: pool } })
  const locks = new Verrou({ default: "pg", stores: { pg: { driver: knexStore({ connection }) } } })
  return { lockOf: (key: string) => locks.createLock(key, ttl), close: () => connection.destroy() }
}

const verrou = (delay: number) => async (location: Location) => {
  const { close, lockOf } = await verrouLocks(location)
  const acquire = async (key: string) => {
    const lock = lockOf(key)
    await lock.acquire({ retry: { attempts: Number.POSITIVE_INFINITY, delay } })
    return () => lock.release()
  }
  return { loop: looping(acquire), close }
}

const advisoryLock = async ({ url = "" }: Location) => {
  const { default: advisory } = await import("advisory-lock")
  const locks = advisory.default(url)
  const tryAcquire = async (key: string) => await locks(key).tryLock() as (() => Promise<void>) | undefined
  return { loop: looping(polling(50, tryAcquire)), close: async () => {} }
}

/** Each caller connects for each lock, and waits in the server's own queue. */
const advisoryQueue = async ({ url = "" }: Location) => {
  const { default: advisory } = await import("advisory-lock")
  const locks = advisory.default(url)
  const loop: Session["loop"] = async (key, steps) => {
    while (await steps.more()) await locks(key).withLock(async () => steps.held())
  }
  return { loop, close: async () => {} }
}

const few = ["alone", "keys", "one process"] as const

export const contestants: ReadonlyArray<Contestant> = [
  { name: "Verrou", role: "peer", package: "@verrou/core", shapes: few, open: verrou(50) },
  { name: "Verrou, retry 10 ms", role: "peer", package: "@verrou/core", shapes: ["processes"], open: verrou(10) },
  { name: "advisory-lock", role: "peer", package: "advisory-lock", shapes: few, open: advisoryLock },
  {
    name: "advisory-lock, withLock",
    role: "peer",
    package: "advisory-lock",
    shapes: ["processes"],
    open: advisoryQueue
  },
  {
    name: "pg_advisory_lock on a pool",
    role: "peer",
    package: "pg",
    shapes: ["one process", "processes"],
    open: pooledAdvisory
  }
]
