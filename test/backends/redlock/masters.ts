/** Real masters for the tests of Redlock, and backends on them. */
import { Duration, Effect } from "effect"
import type { LockBackend, LockBackendError } from "effect-lock"
import * as Redlock from "effect-lock/layers/Redlock"
import { Redis } from "ioredis"
import { type Operations, operationsWith } from "../../support/backends/operations.ts"
import { faultProxy } from "../../support/servers/FaultProxy.ts"
import { redisServerIn } from "../../support/servers/RedisServer.ts"
import { until } from "../../support/until.ts"

export type Service = LockBackend["Service"]

/** A master behind a proxy. `locks` returns the owner ids of the locks that it keeps. */
export const master = (...args: ReadonlyArray<string>) => masterIn({}, ...args)

const masterIn = (environment: Readonly<Record<string, string>>, ...args: ReadonlyArray<string>) =>
  Effect.gen(function*() {
    const server = yield* redisServerIn(environment, ...args)
    const proxy = yield* faultProxy(server.port)
    const client = yield* Effect.acquireRelease(
      Effect.sync(() => {
        const client = new Redis(server.port, { lazyConnect: true, retryStrategy: () => 50 })
        client.on("error", () => {})
        return client
      }),
      (client) => Effect.sync(() => client.disconnect())
    )
    const locks = Effect.promise(async () => {
      const keys = await client.keys("effect-lock:redlock:*:l:*")
      const locks = await Promise.all(keys.map((key) => client.get(key)))
      return locks.map((lock) => lock?.split("|")[1] ?? null)
    })
    return { ...server, proxied: `redis://127.0.0.1:${proxy.port}`, proxy, client, locks }
  })

export type Master = Effect.Success<ReturnType<typeof master>>

/** `count` masters. */
export const masters = (count: number, ...args: ReadonlyArray<string>) => mastersIn({}, count, ...args)

/** With these variables in their environment. */
export const mastersIn = (
  environment: Readonly<Record<string, string>>,
  count: number,
  ...args: ReadonlyArray<string>
) => Effect.forEach(Array.from({ length: count }), () => masterIn(environment, ...args), { concurrency: "unbounded" })

/** For masters that were started just now, on a machine that is busy. */
export const patient = { restartGuard: false, perNodeTimeout: "3 seconds" } as const

/** A backend through the proxies. */
export const backendOn = (of: ReadonlyArray<Master>, options: Omit<Redlock.Options, "nodes"> = {}) =>
  Redlock.make({ nodes: of.map(({ proxied }) => proxied), ...patient, ...options })

/** Longer than `until` waits, so `allFree` never succeeds because a lease has expired. */
export const ttl = Duration.minutes(4)

/** Retries a call that must succeed, because a busy machine may stall a master for longer than `perNodeTimeout`. */
export const asOftenAsItTakes = <A, R>(self: Effect.Effect<A, LockBackendError, R>) =>
  Effect.retry(self, { times: 9, while: ({ isRetryable }) => isRetryable })

const plainOperations = operationsWith({ ttl, budget: "30 seconds", willWait: true })

/** The operations of a backend. Its `acquire` and `holders` must succeed, so they are retried. */
export const operations = (backend: Service): Operations => {
  const plain = plainOperations(backend)
  return {
    ...plain,
    acquire: (ownerId, changes) => asOftenAsItTakes(plain.acquire(ownerId, changes)),
    holders: asOftenAsItTakes(plain.holders)
  }
}

const locksOn = (of: ReadonlyArray<Master>) => Effect.forEach(of, ({ locks }) => locks)

/** Waits until none of these masters keeps a lock. A release returns after a majority, so the rest may need `again`. */
export const allFree = <E>(of: ReadonlyArray<Master>, again: Effect.Effect<unknown, E> = Effect.void) =>
  until("all masters are free", Effect.map(Effect.andThen(again, locksOn(of)), (all) => all.flat().length === 0))

/** Renews until each of these masters has the lease of `ownerId`. A grant needs only a majority. */
export const allHold = <E>(of: ReadonlyArray<Master>, ownerId: string, renewal: Effect.Effect<unknown, E>) =>
  until(
    "all masters have the lease",
    Effect.map(Effect.andThen(renewal, locksOn(of)), (all) => all.every((locks) => locks.includes(ownerId)))
  )

/**
 * A grant on all these masters, so the backend has a connection to each. It needs the real clock, because the repair
 * of a master that has refused a late vote begins with a pause.
 */
export const grantOnAll = (of: ReadonlyArray<Master>, locks: Operations, ownerId: string, key = "k") =>
  Effect.gen(function*() {
    const granted = yield* locks.acquire(ownerId, { key })
    yield* allHold(of, ownerId, asOftenAsItTakes(locks.renew(ownerId, granted.handle, { key })))
    // An inspection waits for every master: first for the renewals in flight, then for the requests that they caused.
    yield* Effect.repeat(asOftenAsItTakes(locks.inspect({ key })), { times: 1 })
    return granted
  })
