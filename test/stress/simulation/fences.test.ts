/**
 * The rules of a fence, and code that is wrong on purpose: each rule notices it.
 */
import { assert, describe, it } from "@effect/vitest"
import { Effect, Option } from "effect"
import * as Package from "effect-lock"
import * as RedisFence from "effect-lock/fences/Redis"
import { Redis } from "ioredis"
import { oncePerFile } from "../../support/servers/oncePerFile.ts"
import { redisServer } from "../../support/servers/RedisServer.ts"
import { isInstalled } from "../../support/servers/ServerProcess.ts"
import { type Change, withChange } from "./changedSources.ts"

interface Sources {
  readonly Fence: typeof Package.Fence
  readonly RedisFence: typeof RedisFence
}

/** A number behind a fence. A holder that has claimed it can write it. */
interface Counter {
  readonly claim: (
    ownerId: string,
    token: bigint
  ) => Effect.Effect<{ readonly write: (value: number) => Effect.Effect<unknown, unknown> }, unknown>
  readonly read: Effect.Effect<number>
}

const leaseOf = (ownerId: string, token: bigint) =>
  ({ key: "counter", ownerId, fencingToken: Option.some(token) }) as Package.Lease

const inMemory = ({ Fence }: Sources): Effect.Effect<Counter> =>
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

const inRedis = ({ RedisFence }: Sources): Effect.Effect<Counter> =>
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

const rules = {
  "an update is never lost": ({ claim, read }: Counter) =>
    Effect.gen(function*() {
      const old = yield* claim("old", 1n)
      const before = yield* read
      const next = yield* claim("next", 2n)
      const now = yield* read
      const acknowledged = [yield* passes(old.write(before + 1)), yield* passes(next.write(now + 1))]
      return acknowledged.filter((yes) => yes).length === (yield* read)
    }),
  "of two holders with one number one passes, again and again": ({ claim }: Counter) =>
    Effect.gen(function*() {
      const { write } = yield* claim("one", 1n)
      const other = yield* passes(claim("other", 1n))
      return !other && (yield* passes(write(1))) && (yield* passes(claim("one", 1n)))
    }),
  "tokens have more digits than a floating-point number": ({ claim }: Counter) =>
    Effect.gen(function*() {
      const { write } = yield* claim("old", 1_800_000_000_000_000_001n)
      yield* claim("next", 1_800_000_000_000_000_002n)
      return !(yield* passes(write(1)))
    }),
  "a longer token is a larger one": ({ claim }: Counter) =>
    Effect.gen(function*() {
      yield* claim("old", 9n)
      return yield* passes(claim("next", 10n))
    })
}

interface Mutant extends Change {
  readonly name: string
  readonly breaks: keyof typeof rules
}

const token = "internal/fence/token.ts"
const longer = "#token > #seen[1] or (#token == #seen[1] and token > seen[1])"

const grounds: ReadonlyArray<
  readonly [name: string, ground: (sources: Sources) => Effect.Effect<Counter>, mutants: ReadonlyArray<Mutant>]
> = [
  ["in memory", inMemory, [
    {
      name: "the token is shown after the read, with the write",
      file: "Fence.ts",
      find: "    yield* check\n",
      replace: "",
      breaks: "an update is never lost"
    },
    {
      name: "an equal token is a later one",
      file: token,
      find: "token.value > seen.value",
      replace: "token.value >= seen.value",
      breaks: "of two holders with one number one passes, again and again"
    },
    {
      name: "a token has no owner",
      file: token,
      find: "&& token.ownerId === seen.ownerId",
      replace: "",
      breaks: "of two holders with one number one passes, again and again"
    }
  ]],
  ["in Redis", inRedis, [
    {
      name: "tokens are compared as numbers",
      file: "fences/Redis.ts",
      find: longer,
      replace: "tonumber(token) >= tonumber(seen[1])",
      breaks: "tokens have more digits than a floating-point number"
    },
    {
      name: "tokens are compared as words",
      file: "fences/Redis.ts",
      find: longer,
      replace: "token > seen[1]",
      breaks: "a longer token is a larger one"
    }
  ]]
]

for (const [where, ground, mutants] of grounds) {
  describe.skipIf(ground === inRedis && !isInstalled("redis-server"))(`a fence ${where}`, () => {
    const holds = (sources: Sources, rule: keyof typeof rules) =>
      Effect.runPromise(Effect.flatMap(ground(sources), rules[rule]))

    for (const rule of Object.keys(rules) as Array<keyof typeof rules>) {
      it(rule, async () => assert.isTrue(await holds({ ...Package, RedisFence }, rule)))
    }
    for (const mutant of mutants) {
      it(`notices that ${mutant.name}`, () =>
        withChange(mutant, async (load) => {
          const wrong: Sources = {
            Fence: await load("src/Fence.ts"),
            RedisFence: await load("src/fences/Redis.ts")
          }
          assert.isFalse(await holds(wrong, mutant.breaks))
        }))
    }
  })
}
