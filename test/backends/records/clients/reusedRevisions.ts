/** Histories in which NATS loses writes, and gives their revisions to other entries. */
import { assert } from "@effect/vitest"
import { Duration, Effect, Schedule, type Scope } from "effect"
import type { LockBackend } from "effect-lock"
import { cpSync, renameSync, rmSync } from "node:fs"
import type { Part } from "../../../../src/internal/common/contract/parts.ts"
import { operationsWith } from "../../../support/backends/operations.ts"
import { type Made, natsClient } from "../../../support/backends/storeLocks.ts"
import { type ServerProcess } from "../../../support/servers/ServerProcess.ts"

const { promise } = Effect

const budget = Duration.minutes(1)

type Locks = LockBackend["Service"]

const ttl = Duration.minutes(10)
const part = { permits: 1, limit: 2 }
const operations = operationsWith({ ttl, budget })

const take = (locks: Locks, key: string, ownerId: string, part?: Part) => {
  const { acquire, release, renew } = operations(locks, { key, part })
  return Effect.map(acquire(ownerId), ({ handle }) => ({
    renew: Effect.map(renew(ownerId, handle), ({ _tag }) => _tag),
    release: (closedFor?: Duration.Duration) => release(ownerId, handle, { closedFor })
  }))
}

const nextAttempt = (locks: Locks, key: string, part?: Part) =>
  Effect.suspend(() => operations(locks, { key, part }).attemptOutcome(`next-${key}`))

/** What a process does before the loss. It returns what the process does afterwards. */
type Scenario = (locks: Locks, key: string) => Effect.Effect<Effect.Effect<string, unknown>, unknown>

const holding =
  (
    then: (grant: Effect.Success<ReturnType<typeof take>>, locks: Locks, key: string) => Effect.Effect<string, unknown>,
    part?: Part
  ): Scenario =>
  (locks, key) =>
    Effect.gen(function*() {
      return then(yield* take(locks, key, `old-${key}`, part), locks, key)
    })

const scenarios: Readonly<Record<string, readonly [Scenario, answer: string]>> = {
  renewal: [holding(({ renew }) => renew), "Lost"],
  release: [holding(({ release }) => release()), "NotHeld"],
  cooldown: [holding(({ release }) => release(ttl)), "NotHeld"],
  "part-renewal": [holding(({ renew }) => renew, part), "Lost"],
  "part-release": [holding(({ release }) => release(), part), "NotHeld"],
  "part-cached": [
    holding((_, locks, key) => nextAttempt(locks, key, part), part),
    "Held"
  ],
  cached: [(locks, key) =>
    Effect.gen(function*() {
      const first = yield* take(locks, key, `old-${key}`)
      yield* first.release()
      return nextAttempt(locks, key)
    }), "Held"]
}

/** Each scenario's writes are lost, and a new holder's entry gets the same revision. That entry must stay. */
export const forgets = Effect.fnUntraced(
  function*(made: Made, port: number, lose: Effect.Effect<void, never, Scope.Scope>) {
    const entries = Effect.gen(function*() {
      const { Kvm } = yield* promise(() => import("@nats-io/kv"))
      const client = yield* natsClient(port)
      const kv = yield* promise(() => new Kvm(client as never).open("locks", { allow_direct: false }))
      const found = yield* Effect.forEach(
        Object.keys(scenarios),
        (key) => Effect.tryPromise(() => kv.get(`n-/l-${key}`))
      )
      return { kv, revisions: found.map((entry) => entry?.revision ?? 0) }
    }).pipe(Effect.retry(Schedule.spaced(200)))
    const [old, next] = [yield* made, yield* made]
    const isUp = (locks: Locks) => Effect.retry(locks.inspect({ key: "up", budget }), Schedule.spaced(200))
    // A gap before each scenario leaves room for the writes that a retry or the clock adds.
    const advance = Effect.fnUntraced(function*(to: number) {
      const { kv } = yield* entries
      while ((yield* promise(() => kv.put("filler", ""))) < to) continue
    })
    const afterwards: Array<Effect.Effect<string, unknown>> = []
    yield* isUp(old)
    for (const [key, [scenario]] of Object.entries(scenarios)) {
      yield* advance(40 + 10 * afterwards.length)
      afterwards.push(yield* scenario(old, key))
    }
    const { revisions } = yield* entries
    yield* lose
    yield* Effect.all([isUp(old), isUp(next)])
    for (const [index, key] of Object.keys(scenarios).entries()) {
      const { renew } = yield* take(next, key, `new-${key}`)
      yield* advance(revisions[index]! - 1)
      yield* renew
    }
    assert.deepStrictEqual((yield* entries).revisions, revisions, "the revisions are reused")
    assert.deepStrictEqual(yield* Effect.all(afterwards), Object.values(scenarios).map(([, answer]) => answer))
    assert.deepStrictEqual((yield* entries).revisions, revisions, "nothing is written")
  }
)

/** Copies the servers' data. The effect that it returns kills them, and starts them from the copies. */
export const copied = Effect.fnUntraced(function*(servers: ReadonlyArray<ServerProcess>) {
  const whileDown = (end: "stop" | "kill", change: (data: string) => void) =>
    Effect.gen(function*() {
      yield* Effect.forEach(servers, (server) => server[end], { concurrency: "unbounded" })
      for (const { directory } of servers) change(`${directory}/jetstream`)
      yield* Effect.forEach(servers, ({ start }) => start, { concurrency: "unbounded" })
    })
  yield* whileDown("stop", (data) => cpSync(data, `${data}-copy`, { recursive: true }))
  return whileDown("kill", (data) => {
    rmSync(data, { recursive: true })
    renameSync(`${data}-copy`, data)
  })
})
