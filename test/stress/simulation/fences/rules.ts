/**
 * The rules of a fence, and the fenced counters on which they are checked.
 */
import { Effect, Option } from "effect"
import type * as Package from "effect-lock"
import type * as RedisFence from "effect-lock/fences/Redis"
import { Redis } from "ioredis"
import { oncePerFile } from "../../../support/servers/oncePerFile.ts"
import { redisServer } from "../../../support/servers/RedisServer.ts"

export interface Sources {
  readonly Fence: typeof Package.Fence
  readonly RedisFence: typeof RedisFence
}

/** A number behind a fence. A holder that has claimed it can write it. */
export interface Counter {
  readonly claim: (
    ownerId: string,
    token: bigint
  ) => Effect.Effect<{ readonly write: (value: number) => Effect.Effect<unknown, unknown> }, unknown>
  readonly read: Effect.Effect<number>
}

const leaseOf = (ownerId: string, token: bigint) =>
  ({ key: "counter", ownerId, fencingToken: Option.some(token) }) as Package.Lease

export const inMemory = ({ Fence }: Sources): Effect.Effect<Counter> =>
  Effect.gen(function*() {
    const register = yield* Effect.provide(Fence.Register, Fence.layerMemory)
    let count = 0
    return {
      claim: (ownerId, token) =>
        Fence.claim(leaseOf(ownerId, token)).pipe(
          Effect.map(({ guard }) => ({ write: (value: number) => guard(Effect.sync(() => count = value)) })),
          Effect.provideService(Fence.Register, register)
        ),
      read: Effect.sync(() => count)
    }
  })

const redis = oncePerFile(
  Effect.flatMap(redisServer(), ({ port }) =>
    Effect.acquireRelease(
      Effect.sync(() => new Redis(port)),
      (redis) => Effect.sync(() => redis.disconnect())
    ))
)

export const inRedis = ({ RedisFence }: Sources): Effect.Effect<Counter> =>
  Effect.gen(function*() {
    const client = yield* redis
    yield* Effect.promise(() => client.flushall())
    const set = "return redis.call('SET', KEYS[#KEYS], ARGV[#ARGV])"
    return {
      claim: (ownerId, token) =>
        Effect.map(RedisFence.claim(client, leaseOf(ownerId, token)), ({ run }) => ({
          write: (value: number) => run(set, ["counter"], [String(value)])
        })),
      read: Effect.map(Effect.promise(() => client.get("counter")), Number)
    }
  })

const passes = (self: Effect.Effect<unknown, unknown>) => Effect.isSuccess(self)

export const rules = {
  "an update is never lost": ({ claim, read }: Counter) =>
    Effect.gen(function*() {
      const old = yield* claim("old", 1n)
      const before = yield* read
      const next = yield* claim("next", 2n)
      const now = yield* read
      const acknowledged = [yield* passes(old.write(before + 1)), yield* passes(next.write(now + 1))]
      return acknowledged.filter((yes) => yes).length === (yield* read)
    }),
  "of two holders with the same token, only the first passes, and it passes repeatedly": ({ claim }: Counter) =>
    Effect.gen(function*() {
      const { write } = yield* claim("one", 1n)
      const other = yield* passes(claim("other", 1n))
      return !other && (yield* passes(write(1))) && (yield* passes(claim("one", 1n)))
    }),
  "tokens that differ only in their 19th digit are compared exactly": ({ claim }: Counter) =>
    Effect.gen(function*() {
      const { write } = yield* claim("old", 1_800_000_000_000_000_001n)
      yield* claim("next", 1_800_000_000_000_000_002n)
      return !(yield* passes(write(1)))
    }),
  "token 10 counts as larger than token 9": ({ claim }: Counter) =>
    Effect.gen(function*() {
      yield* claim("old", 9n)
      return yield* passes(claim("next", 10n))
    })
}
