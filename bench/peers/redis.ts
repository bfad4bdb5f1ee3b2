import { type Contestant, keysOfCall, type Location, looping, type Shape } from "../harness/Contestant.ts"

/** The same for all contestants. */
export const ttl = 10_000

export const ioredis = async ({ url = "" }: Location) => {
  const { Redis } = await import("ioredis")
  const client = new Redis(url)
  await client.ping()
  return { client, close: async () => client.disconnect() }
}

const redlock4 = async (location: Location) => {
  const { default: Redlock } = await import("redlock4")
  const { client, close } = await ioredis(location)
  const redlock = new Redlock([client], { retryCount: -1 })
  redlock.on("error", () => {})
  const acquire = async (key: string) => {
    const lock = await redlock.lock(key, ttl)
    return () => lock.unlock()
  }
  return { loop: looping(acquire), close }
}

export const redlock5 = (retryDelay: number, retryJitter: number) => async (location: Location) => {
  const { default: Redlock } = await import("redlock5")
  const { client, close } = await ioredis(location)
  const redlock = new Redlock([client], { retryCount: -1, retryDelay, retryJitter })
  redlock.on("error", () => {})
  const acquire = async (key: string) => {
    const lock = await redlock.acquire(keysOfCall(location, key), ttl)
    return () => lock.release()
  }
  return { loop: looping(acquire), close }
}

const sesame = async (location: Location) => {
  const { Redlock } = await import("@sesamecare-oss/redlock")
  const { client, close } = await ioredis(location)
  const redlock = new Redlock([client], { retryCount: -1 })
  redlock.on("error", () => {})
  const acquire = async (key: string) => {
    const lock = await redlock.acquire([key], ttl)
    return () => lock.release()
  }
  return { loop: looping(acquire), close }
}

const universal = (retryDelay: number) => async (location: Location) => {
  const { createLock, IoredisAdapter } = await import("redlock-universal")
  const { client, close } = await ioredis(location)
  const adapter = new IoredisAdapter(client)
  const acquire = async (key: string) => {
    const lock = createLock({ adapter, key, ttl, retryAttempts: 1_000_000, retryDelay })
    const handle = await lock.acquire()
    return () => lock.release(handle)
  }
  return { loop: looping(acquire), close }
}

const semaphore = async (location: Location) => {
  const { Mutex } = await import("redis-semaphore")
  const { client, close } = await ioredis(location)
  const acquire = async (key: string) => {
    const mutex = new Mutex(client, key, { lockTimeout: ttl, acquireTimeout: 1_000_000 })
    await mutex.acquire()
    return () => mutex.release()
  }
  return { loop: looping(acquire), close }
}

const simple = async ({ url = "" }: Location) => {
  const { createClient } = await import("redis")
  const { lock } = await import("simple-redis-mutex")
  const client = createClient({ url })
  client.on("error", () => {})
  await client.connect()
  return {
    loop: looping((key) => lock(client as never, key, { timeout: ttl })),
    close: async () => client.destroy()
  }
}

/** Fast polling wins among a few waiters, but not among a thousand. So the two settings are measured separately. */
const patient = ["alone", "many processes"] as const
const hasty = ["one process", "processes"] as const
const usual = ["alone", "keys", "one process", "processes"] as const

export const peer = (
  name: string,
  installed: string,
  shapes: ReadonlyArray<Shape>,
  open: Contestant["open"],
  sends: ReadonlyArray<string> = []
): Contestant => ({ name, role: "peer", package: installed, shapes, sends, open })

export const contestants: ReadonlyArray<Contestant> = [
  peer("redlock 4.2", "redlock4", ["alone"], redlock4),
  peer("redlock 5 beta", "redlock5", [...patient, "keys"], redlock5(200, 100)),
  peer("redlock 5 beta, retry 10±5 ms", "redlock5", hasty, redlock5(10, 5)),
  peer("@sesamecare-oss/redlock", "@sesamecare-oss/redlock", ["alone"], sesame),
  peer("redlock-universal", "redlock-universal", patient, universal(100), ["set"]),
  peer("redlock-universal, retry 10 ms", "redlock-universal", hasty, universal(10), ["set"]),
  peer("redis-semaphore", "redis-semaphore", usual, semaphore, ["set"]),
  peer("simple-redis-mutex", "simple-redis-mutex", usual, simple, ["set", "incr"])
]
