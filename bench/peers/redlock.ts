/** The peers' Redlock. The clients are ioredis with its default timeouts and queues. */
import { type Contestant, type Location, looping, pause } from "../harness/Contestant.ts"
import { peer } from "./redis.ts"

const ttl = 10_000

const ioredis = async ({ urls = [] }: Location) => {
  const { Redis } = await import("ioredis")
  const clients = urls.map((url) => new Redis(url))
  for (const client of clients) client.on("error", () => {})
  await Promise.all(clients.map((client) => client.ping()))
  const close = async () => {
    for (const client of clients) client.disconnect()
  }
  return { clients, close }
}

const redlock4 = async (location: Location) => {
  const { default: Redlock } = await import("redlock4")
  const { clients, close } = await ioredis(location)
  const redlock = new Redlock(clients, { retryCount: -1 })
  redlock.on("error", () => {})
  const acquire = async (key: string) => {
    const lock = await redlock.lock(key, ttl)
    return () => lock.unlock()
  }
  return { loop: looping(acquire), close }
}

/** redlock 5 and its fork have the same calls. */
type Redlock5 = new(clients: Clients, settings: { retryCount: number }) => {
  on(event: "error", listener: () => void): unknown
  acquire(keys: Array<string>, ttl: number): Promise<{ release(): Promise<unknown> }>
}
type Retry = { readonly delay: number; readonly jitter: number }
type Clients = Awaited<ReturnType<typeof ioredis>>["clients"]

/** The defaults of redlock 5, in milliseconds. */
const defaultRetry: Retry = { delay: 200, jitter: 100 }

/**
 * Retries outside the library. redlock 5 gives back the masters of a failed attempt only after its last retry, so with
 * unlimited retries of its own, one split vote would block every caller until the ttl expires.
 */
const likeRedlock5 = async (location: Location, Redlock: Redlock5, { delay, jitter }: Retry = defaultRetry) => {
  const { clients, close } = await ioredis(location)
  const redlock = new Redlock(clients, { retryCount: 0 })
  redlock.on("error", () => {})
  const acquire = async (key: string) => {
    for (;;) {
      try {
        const lock = await redlock.acquire([key], ttl)
        return () => lock.release()
      } catch (error) {
        if (!(error instanceof Error && error.name === "ExecutionError")) throw error
      }
      await pause(delay + (2 * Math.random() - 1) * jitter)
    }
  }
  return { loop: looping(acquire), close }
}

const redlock5 = (retry?: Retry) => async (location: Location) =>
  likeRedlock5(location, (await import("redlock5")).default, retry)
const sesame = async (location: Location) => likeRedlock5(location, (await import("@sesamecare-oss/redlock")).Redlock)

const universal = async (location: Location) => {
  const { createRedlock, IoredisAdapter } = await import("redlock-universal")
  const { clients, close } = await ioredis(location)
  const adapters = clients.map((client) => new IoredisAdapter(client))
  const acquire = async (key: string) => {
    const lock = createRedlock({ adapters, key, ttl, retryAttempts: 1_000_000 })
    const handle = await lock.acquire()
    return () => lock.release(handle)
  }
  return { loop: looping(acquire), close }
}

const semaphore = async (location: Location) => {
  const { RedlockMutex } = await import("redis-semaphore")
  const { clients, close } = await ioredis(location)
  const acquire = async (key: string) => {
    const mutex = new RedlockMutex(clients, key, { lockTimeout: ttl, acquireTimeout: 1_000_000 })
    await mutex.acquire()
    return () => mutex.release()
  }
  return { loop: looping(acquire), close }
}

export const contestants: ReadonlyArray<Contestant> = [
  peer("redlock 4.2", "redlock4", ["alone", "keys"], redlock4),
  peer("redlock 5 beta", "redlock5", ["alone", "keys", "processes"], redlock5()),
  peer("redlock 5 beta, retry 10±5 ms", "redlock5", ["processes"], redlock5({ delay: 10, jitter: 5 })),
  peer("@sesamecare-oss/redlock", "@sesamecare-oss/redlock", ["alone"], sesame),
  peer("redlock-universal", "redlock-universal", ["alone"], universal),
  peer("redis-semaphore RedlockMutex", "redis-semaphore", ["alone", "keys", "processes"], semaphore)
]
