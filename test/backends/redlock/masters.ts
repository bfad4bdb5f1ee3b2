/** Real masters for the tests of Redlock, and backends on them. */
import { assert } from "@effect/vitest"
import { Duration, Effect, Option } from "effect"
import type { LockBackend, LockBackendError } from "effect-lock"
import * as Redlock from "effect-lock/layers/Redlock"
import { Redis } from "ioredis"
import type { Acquired, Held } from "../../../src/LockBackend.ts"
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
const budget = Duration.seconds(30)

export const tryAcquire = (backend: Service, key: string, ownerId: string, lives = ttl) =>
  backend.tryAcquire({ key, ownerId, ttl: lives, metadata: {}, willWait: true, budget })

/** Retries a call that must succeed, because a busy machine may stall a master for longer than `perNodeTimeout`. */
export const asOftenAsItTakes = <A, R>(self: Effect.Effect<A, LockBackendError, R>) =>
  Effect.retry(self, { times: 9, while: ({ isRetryable }) => isRetryable })

export const grantOf = (reply: Acquired | Held): Acquired => {
  assert(reply._tag === "Acquired", reply._tag === "Held" ? `held by ${reply.holders[0]?.ownerId}` : "")
  return reply
}

export const grant = (backend: Service, key: string, ownerId: string, lives = ttl) =>
  Effect.map(asOftenAsItTakes(tryAcquire(backend, key, ownerId, lives)), grantOf)

export const renew = (backend: Service, key: string, ownerId: string, handle: string, lives = ttl) =>
  Effect.map(
    backend.renew({ key, ownerId, handle, ttl: lives, budget }),
    (reply) => reply._tag === "Lost" ? reply.reason : reply._tag
  )

export const release = (backend: Service, key: string, ownerId: string, handle?: string) =>
  backend.release({ key, ownerId, handle: Option.fromUndefinedOr(handle), unanswered: handle === undefined, budget })

export const holderOf = (backend: Service, key: string) =>
  Effect.map(
    asOftenAsItTakes(backend.inspect({ key, budget })),
    (holders) => holders.map(({ ownerId }) => ownerId).join()
  )

export const reasonOf = <A>(self: Effect.Effect<A, LockBackendError>) =>
  Effect.map(Effect.flip(self), ({ reason }) => reason)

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

/** A grant on all these masters, so the backend has a connection to each. */
export const grantOnAll = (of: ReadonlyArray<Master>, backend: Service, key: string, ownerId: string) =>
  Effect.gen(function*() {
    const granted = yield* grant(backend, key, ownerId)
    yield* allHold(of, ownerId, asOftenAsItTakes(renew(backend, key, ownerId, granted.handle)))
    // An inspection waits for every master: first for the renewals in flight, then for the requests that they caused.
    yield* Effect.repeat(holderOf(backend, key), { times: 1 })
    return granted
  })
