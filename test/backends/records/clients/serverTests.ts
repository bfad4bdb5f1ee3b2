/** What the tests on the stores' servers share. */
import { assert } from "@effect/vitest"
import { Clock, Effect, Exit } from "effect"
import { Lock, LockBackend, type LockBackendError } from "effect-lock"
import { type Made, patient, tried } from "../../../support/backends/storeLocks.ts"
import { type ServerProcess } from "../../../support/servers/ServerProcess.ts"
import { type Limits, until } from "../../../support/until.ts"
import { settableClock } from "../../../support/wrongClocks.ts"

export type Tests = (port: Effect.Effect<number>) => void

const { promise } = Effect

export const scopedClient = <A>(make: () => Promise<A>, close: (client: A) => unknown) =>
  Effect.acquireRelease(promise(make), (client) => promise(async () => close(client)))

export const old = { namespace: "pruned", olderThan: "1 day" } as const

export const twoDays = 2 * 86_400_000

/**
 * `backdate` makes the store report that the lock "old" was written two days ago. Only then is it pruned, and only it.
 */
export const assertPrunesOldLock = Effect.fnUntraced(
  function*(made: Made, prune: Effect.Effect<number, LockBackendError>, backdate: (name: string) => unknown) {
    const { clock, set } = settableClock(yield* Clock.Clock)
    set(-twoDays)
    assert.strictEqual(yield* Effect.provideService(tried(made, "old"), Clock.Clock, clock), "granted")
    assert.strictEqual(yield* tried(made, "new"), "granted")
    assert.strictEqual(yield* prune, 0)
    yield* promise(async () => backdate("n-pruned/l-old"))
    assert.deepStrictEqual([yield* prune, yield* prune], [1, 0])
  }
)

/** A server may take long to start, or to elect a leader. */
export const whileElecting: Limits = { pause: "200 millis", within: "10 minutes" }

/** Repeats a request of a store's own client until it succeeds. */
export const untilItSucceeds = <A>(request: () => Promise<A>): Effect.Effect<A> =>
  until("the request succeeds", Effect.exit(Effect.promise(request)), Exit.isSuccess, whileElecting).pipe(
    Effect.flatten
  )

/** The outcome of an attempt, once a server has started or a leader is elected. */
export const untilAnswered = (made: Made): Effect.Effect<string> =>
  until("the store answers", tried(made), (outcome) => !/Unreachable|TimedOut|Throttled/.test(outcome), whileElecting)

export const hostsOf = (servers: ReadonlyArray<ServerProcess>) => servers.map(({ port }) => `127.0.0.1:${port}`)

/** A lock that is taken before a failover is held after it, and its holder can release it. */
export const assertLockSurvives = Effect.fnUntraced(function*(failover: Effect.Effect<void>, made: Made) {
  const answer = untilAnswered(made)
  const held = Lock.guard(Effect.andThen(failover, answer), "k", patient)
  assert.match(yield* Effect.provideServiceEffect(held, LockBackend, made), /is held by/)
  assert.strictEqual(yield* answer, "granted")
})
