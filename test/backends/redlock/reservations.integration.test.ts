/** A waiter that is served removes its reservation in the background. On the test clock, no request times out. */
import { assert, describe, it } from "@effect/vitest"
import { Clock, type Duration, Effect, Exit, Fiber, Scope } from "effect"
import * as Redlock from "effect-lock/layers/Redlock"
import { TestClock } from "effect/testing"
import * as Scripts from "../../../src/backends/redlock/scripts.ts"
import { visitor } from "../../support/backends/redisLocks.ts"
import { immediately } from "../../support/immediately.ts"
import { redisServer } from "../../support/servers/RedisServer.ts"
import { type Relay, relay } from "../../support/servers/relay.ts"
import { isInstalled } from "../../support/servers/ServerProcess.ts"
import { inTime, until } from "../../support/until.ts"
import { operations, patient } from "./masters.ts"

const waits = { willWait: true, takesTurns: true }
const [lockKey, reservationKey] = ["effect-lock:redlock::l:{k}", "effect-lock:redlock::t:{k}:%next"]

const countRemovals = (requests: string): number =>
  requests.split(`${reservationKey}\r\n`).filter((rest) => /^\$\d+\r\n\d+-\d+-waiter\r\n\$1\r\n0\r\n/.test(rest)).length

/** A master, and the waiter's link to it. Each removal stops that link until the test heals it. */
const master = Effect.gen(function*() {
  const { port, url } = yield* redisServer()
  const seen = { removals: 0 }
  const link: Relay = yield* relay(port, {
    onPiece: (piece) => {
      const removals = countRemovals(String(piece))
      seen.removals += removals
      if (removals > 0) link.set({ withholdRequests: true })
    }
  })
  return { ...yield* visitor(port), link, relayed: `redis://127.0.0.1:${link.port}`, seen, url }
})

/** Three masters with a free lock that is reserved for `waiter`. `sleeps` counts the timers of the waiter's process. */
const reserved = Effect.gen(function*() {
  const masters = yield* Effect.replicateEffect(master, 3)
  const onAll = (name: string, ...args: ReadonlyArray<string>) =>
    Effect.forEach(masters, ({ call }) => call(name, ...args))
  const [clock, scope] = [yield* Clock.Clock, yield* Scope.fork(yield* Effect.scope)]
  const sleeps = { count: 0 }
  const sleep = (time: Duration.Duration) =>
    Effect.acquireUseRelease(
      Effect.sync(() => sleeps.count++),
      () => clock.sleep(time),
      () => Effect.sync(() => sleeps.count--)
    )
  const counted = Effect.provideService(Clock.Clock, { ...clock, sleep })
  const rival = operations(yield* Redlock.make({ nodes: masters.map(({ url }) => url), ...patient }))
  const open = Redlock.make({ nodes: masters.map(({ relayed }) => relayed), ...patient })
  const waiter = operations(yield* counted(Scope.provide(open, scope)))
  // An inspection waits for every master, so that no request is in flight when the clock moves.
  const settle = Effect.replicateEffect(Effect.andThen(rival.inspect(), waiter.inspect()), 2)
  const poll = settle.pipe(
    Effect.andThen(TestClock.adjust(1600)),
    Effect.andThen(waiter.queue("waiter", waits)),
    Effect.andThen(settle)
  )

  const first = yield* rival.acquire("rival-1", waits)
  yield* poll
  yield* rival.release("rival-1", first.handle)
  const second = yield* rival.acquire("rival-2", waits)
  // Without its expiry, only a removal can end the reservation, however slow the machine is.
  const persisted = Effect.andThen(poll, onAll("PERSIST", reservationKey))
  yield* until("all masters have the reservation", persisted, (replies) => replies.every((reply) => reply === 1))
  yield* rival.release("rival-2", second.handle)
  yield* settle

  const untilRemovals = (count: number) =>
    until(`${count} removals are sent to each master`, () => masters.every(({ seen }) => seen.removals === count))
  return {
    close: Scope.close(scope, Exit.void),
    /** The waiter's grant. Its removal is then stuck on the way to each master. */
    grant: Effect.tap(inTime("the waiter is served", counted(waiter.acquire("waiter", waits))), untilRemovals(1)),
    heal: () => masters.forEach(({ link }) => link.heal("arrives")),
    masters,
    onAll,
    /** How many masters have the reservation. */
    reservations: Effect.map(onAll("EXISTS", reservationKey), (replies) => replies.filter(Boolean).length),
    rival,
    sleeps,

    waiter
  }
})

describe.skipIf(!isInstalled("redis-server"))("a Redlock waiter that has reserved the lock", () => {
  it.effect("is served before its reservation is removed, and its release leaves the lock to a rival", () =>
    Effect.gen(function*() {
      const { grant, heal, masters, reservations, rival, waiter } = yield* reserved
      const { handle } = yield* grant
      assert.strictEqual(yield* reservations, 3)
      assert.strictEqual((yield* rival.queue("rival-3", waits)).holders[0]?.ownerId, "waiter")
      const releasing = yield* Effect.forkChild(waiter.release("waiter", handle), immediately)
      heal()
      assert.strictEqual(yield* Fiber.join(releasing), "Released")
      assert.isAtMost(yield* reservations, 1)
      yield* waiter.inspect()
      yield* rival.acquire("rival-3", waits)
      assert.deepStrictEqual(masters.map(({ seen }) => seen.removals), [1, 1, 1])
    }))

  it.effect("waits for the removal if its release overtakes it, because the masters have lost that script", () =>
    Effect.gen(function*() {
      const { grant, heal, masters, onAll, reservations, rival, waiter } = yield* reserved
      const { handle } = yield* grant
      yield* onAll("SCRIPT", "FLUSH")
      yield* onAll("SCRIPT", "LOAD", Scripts.release.source)
      const releasing = yield* Effect.forkChild(waiter.release("waiter", handle), immediately)
      heal()
      // Each master gets the removal by its hash, then in full, and then once more from the release.
      yield* until("the release repeats the removal", () => masters.every(({ seen }) => seen.removals === 3))
      assert.strictEqual(yield* reservations, 3)
      assert.isUndefined(releasing.pollUnsafe())
      heal()
      assert.strictEqual(yield* Fiber.join(releasing), "Released")
      assert.isAtMost(yield* reservations, 1)
      yield* until("all masters are free", onAll("EXISTS", lockKey), (replies) => !replies.includes(1))
      yield* rival.acquire("rival-3", waits)
    }))

  it.effect("leaves the lock to a rival, although its removal is lost with the connection to one master", () =>
    Effect.gen(function*() {
      const { grant, heal, masters, reservations, rival, waiter } = yield* reserved
      const { handle } = yield* grant
      masters[0]!.link.heal("reset")
      heal()
      assert.strictEqual(yield* waiter.release("waiter", handle), "Released")
      assert.strictEqual(yield* reservations, 1)
      yield* rival.acquire("rival-3", waits)
    }))

  it.effect("does not remove the reservation that a rival has stored while the removal was on its way", () =>
    Effect.gen(function*() {
      const { grant, heal, onAll, waiter } = yield* reserved
      yield* grant
      yield* onAll("SET", reservationKey, "1-1-rival")
      heal()
      yield* waiter.inspect()
      assert.deepStrictEqual(yield* onAll("GET", reservationKey), ["1-1-rival", "1-1-rival", "1-1-rival"])
    }))

  it.effect("leaves no timer behind if its layer closes while the removal hangs", () =>
    Effect.gen(function*() {
      const { close, grant, sleeps } = yield* reserved
      yield* grant
      assert.isAbove(sleeps.count, 0)
      yield* close
      yield* until("no timer is left", () => sleeps.count === 0)
    }))
})
