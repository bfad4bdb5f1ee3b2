/** One call of each feature, with small and large inputs, through Effect and from async code. */
import { Effect, Option, Stream } from "effect"
import { Job, Leader, Lock, type LockBackend, Once, Permits, PersistentLock } from "effect-lock"
import { acquire, inspect, list, type Locks, type Options } from "effect-lock/promises"
import { jobStatus, listJobs, schedule } from "effect-lock/promises/jobs"
import { acquirePersistent, extendPersistent, releasePersistent } from "effect-lock/promises/persistent"

/** What some backends lack. */
export type Capability = "parts" | "persistent"

export interface Calls {
  /** Runs before each call, and is not counted. */
  readonly before?: () => Promise<unknown>
  /** Runs after the last call. */
  readonly cleanUp?: () => Promise<unknown>
  readonly effect: () => Effect.Effect<unknown, unknown, LockBackend>
  /** Absent if async code has no such call. */
  readonly async?: (locks: Locks) => Promise<unknown>
}

export interface Feature {
  readonly name: string
  /** The round trips that a protocol made for this call would need. */
  readonly floor: number
  readonly needs?: Capability
  /** Whether the call is its client's first. */
  readonly isFirst?: boolean
  /** Sets the stage through another client. */
  readonly arrange: (other: Locks) => Calls | Promise<Calls>
}

const newKey = (): string => crypto.randomUUID()
const newKeys = (count: number, prefix = ""): ReadonlyArray<string> =>
  Array.from({ length: count }, () => prefix + newKey())
const nothing = (): void => {}

/** The calls, while the other client holds `keys`. */
const whileHeld = async (other: Locks, keys: ReadonlyArray<string>, calls: Calls): Promise<Calls> => {
  const handle = await acquire(other, keys, { ttl: "5 minutes", wait: "forever" })
  return { ...calls, cleanUp: () => handle.release() }
}

const oneLock = (): Calls => ({
  effect: () => Lock.guard(Effect.void, newKey()),
  async: (locks) => locks.withLock(newKey(), nothing)
})

const severalKeys = (count: number): Feature => ({
  name: `${count} keys in one call`,
  floor: 2,
  arrange: () => ({
    effect: () => Lock.guardAll(Effect.void, newKeys(count)),
    async: (locks) => locks.withLock(newKeys(count), nothing)
  })
})

/** With a free key, the count would depend on the random order of the attempts. */
const anyKey = (count: number): Feature => ({
  name: `any of ${count} keys, all held`,
  floor: 1,
  arrange: (other) => {
    const keys = newKeys(count)
    const refused = Lock.scoped(Lock.withLockOfAny(keys, { wait: 0 }))
    return whileHeld(other, keys, { effect: () => Effect.catchTag(refused, "LockContended", () => Effect.void) })
  }
})

/** One concurrent caller for each of `keys`. */
const callers =
  (
    keys: () => ReadonlyArray<string>,
    guard: (key: string) => Effect.Effect<unknown, unknown, LockBackend>,
    options: Options = {}
  ) =>
  (): Calls => ({
    effect: () => Effect.forEach(keys(), guard, { concurrency: "unbounded" }),
    async: (locks) => Promise.all(keys().map((key) => locks.withLock(key, options, nothing)))
  })

const sameKey = (count: number) => (): ReadonlyArray<string> => Array<string>(count).fill(newKey())
const exclusive = (key: string) => Lock.guard(Effect.void, key)

const onOwnKeys = (count: number): Feature => ({
  name: `${count} callers on ${count} keys`,
  floor: 2,
  arrange: callers(() => newKeys(count), exclusive)
})

const onOneKey = (count: number): Feature => ({
  name: `${count} callers on one key`,
  floor: 2,
  arrange: callers(sameKey(count), exclusive)
})

const readers = (count: number): Feature => ({
  name: count === 1 ? "one reader" : `${count} readers at once`,
  floor: 2,
  needs: "parts",
  arrange: callers(sameKey(count), (key) => Lock.guardRead(Effect.void, key), { mode: "shared" })
})

const permits = (count: number, limit = count): Feature => ({
  name: count === 1 ? "one permit" : `${count} callers for ${limit} free permits`,
  floor: 2,
  needs: "parts",
  arrange: callers(sameKey(count), (key) => Permits.make(key, limit).withPermit(Effect.void), { limit })
})

const terms = { owner: "bench", ttl: "1 minute" } as const

const persistent = (name: string, calls: (key: string) => Calls): Feature => ({
  name: `${name} a persistent lock`,
  floor: 1,
  needs: "persistent",
  arrange: (other) => {
    const key = newKey()
    return { before: () => acquirePersistent(other, key, { ...terms, wait: 0 }), ...calls(key) }
  }
})

const ofHeldKey = (name: string, calls: (key: string) => Calls): Feature => ({
  name,
  floor: 1,
  arrange: (other) => {
    const key = newKey()
    return whileHeld(other, [key], calls(key))
  }
})

const heldKeys = (count: number): Feature => ({
  name: `list ${count.toLocaleString("en-US")} held keys`,
  floor: 1,
  arrange: (other) => {
    const prefix = `${newKey()}/`
    return whileHeld(other, newKeys(count, prefix), {
      effect: () => Stream.runDrain(Lock.list(prefix)),
      async: (locks) => list(locks, prefix)
    })
  }
})

/** Runs each of some new jobs once, so that it has the record of a finished run. */
const recordedJobs = (other: Locks, count: number): Promise<ReadonlyArray<string>> =>
  Promise.all(
    newKeys(count).map(async (key) => {
      const ran = Promise.withResolvers<void>()
      const options = { every: "1s", atMostFor: "1 minute", gracePeriod: "30s" } as const
      const job = await schedule(other, key, options, () => ran.resolve())
      await ran.promise
      await job.stop()
      return key
    })
  )

const jobs = (count: number): Feature => ({
  name: `list ${count} jobs by their keys`,
  floor: 1,
  arrange: async (other) => {
    const keys = await recordedJobs(other, count)
    return { effect: () => Job.list({ keys }), async: (locks) => listJobs(locks, { keys }) }
  }
})

const inEffectOnly = (name: string, effect: Calls["effect"]): Feature => ({
  name,
  floor: 2,
  arrange: () => ({ effect })
})

export const features: ReadonlyArray<Feature> = [
  { name: "the first lock of a new client", floor: 3, isFirst: true, arrange: oneLock },
  { name: "one lock", floor: 2, arrange: oneLock },
  // The lists come early, because on Redis they also scan the fencing tokens of all earlier rows' keys.
  ...[10, 1000].map(heldKeys),
  ...[2, 20, 200].map(severalKeys),
  ...[2, 16].map(anyKey),
  ...[20, 200].map(onOwnKeys),
  ...[20, 200].map(onOneKey),
  ...[1, 20, 200].map(readers),
  permits(1, 5),
  permits(20),
  permits(200),
  persistent("acquire", () => ({
    effect: () => PersistentLock.acquire(newKey(), { ...terms, wait: 0 }),
    async: (locks) => acquirePersistent(locks, newKey(), { ...terms, wait: 0 })
  })),
  persistent("extend", (key) => ({
    effect: () => PersistentLock.extend(key, terms),
    async: (locks) => extendPersistent(locks, key, terms)
  })),
  persistent("release", (key) => ({
    effect: () => PersistentLock.release(key, { owner: terms.owner }),
    async: (locks) => releasePersistent(locks, key, { owner: terms.owner })
  })),
  ofHeldKey("skip a held lock", (key) => ({
    effect: () => Lock.guardIfAvailable(Effect.void, key),
    async: (locks) => locks.withLockIfAvailable(key, nothing)
  })),
  ofHeldKey("inspect a lock", (key) => ({ effect: () => Lock.inspect(key), async: (locks) => inspect(locks, key) })),
  ofHeldKey("the status of a lock", (key) => ({ effect: () => Lock.status(key) })),
  inEffectOnly("Once.run", () => Once.run(newKey(), { done: Effect.succeed(Option.none()), work: () => Effect.void })),
  inEffectOnly("Leader.run", () => Leader.run(newKey(), () => Effect.void)),
  inEffectOnly(
    "Job.guard",
    () => Effect.void.pipe(Job.guard(newKey(), { atMostFor: "1 minute", atLeastFor: "5 seconds" }))
  ),
  {
    name: "the status of a job",
    floor: 1,
    arrange: async (other) => {
      const [key = ""] = await recordedJobs(other, 1)
      return { effect: () => Job.status(key), async: (locks) => jobStatus(locks, key) }
    }
  },
  ...[20, 100].map(jobs)
]
