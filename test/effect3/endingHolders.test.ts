/** The bounds of a closing layer's wait, with holders whose phases the test controls. */
import { Effect as Effect4, Exit as Exit4, Scope as Scope4 } from "effect"
import { Effect, Exit, Fiber, Scope } from "effect3"
import { expect, it } from "vitest"
import { awaitEndingHolders, type PlainHolder } from "../../effect3/src/internal/endingHolders.ts"

/** Timers are counted, because their order does not depend on the machine's speed. Each is as long as a poll. */
const timers = (count: number) => Effect.repeatN(Effect.sleep(20), count - 1)

const holderIn = (holders: Set<PlainHolder>, scope: Scope.Scope, maxReleaseMillis: number) => {
  const lifetime = Scope4.makeUnsafe()
  const holder = { scope, fiber: Effect.runFork(Effect.void), lifetime, maxReleaseMillis, onLayerClosed: () => {} }
  holders.add(holder)
  return { holder, beginRelease: Effect.sync(() => Effect4.runSync(Scope4.close(lifetime, Exit4.void))) }
}

it("a slow clean-up leaves the release its whole time", async () => {
  const [holders, scope] = [new Set<PlainHolder>(), Effect.runSync(Scope.make())]
  const { beginRelease, holder } = holderIn(holders, scope, 300)
  const end = Effect.all([timers(20), beginRelease, timers(3), Effect.sync(() => holders.delete(holder))])
  Effect.runFork(Effect.zipRight(Scope.addFinalizer(scope, end), Scope.close(scope, Exit.void)))
  await Effect.runPromise(awaitEndingHolders(holders))
  expect(holders.size).toBe(0)
})

it("the wait for a release that never ends is bounded", async () => {
  const holders = new Set<PlainHolder>()
  Effect.runSync(holderIn(holders, Effect.runSync(Scope.make()), 60).beginRelease)
  const first = await Effect.runPromise(Effect.raceFirst(Effect.as(awaitEndingHolders(holders), "gave up"), timers(20)))
  expect(first).toBe("gave up")
})

it("the wait leaves nothing in the scope of a holder that works on", async () => {
  const [holders, scope] = [new Set<PlainHolder>(), Effect.runSync(Scope.make())]
  holderIn(holders, scope, 60_000)
  await Effect.runPromise(awaitEndingHolders(holders))
  expect(Reflect.get(scope, "state").finalizers.size).toBe(0)
})

it("a fiber that runSync has forked waits once runSync has returned", async () => {
  const holders = new Set<PlainHolder>()
  const { beginRelease, holder } = holderIn(holders, Effect.runSync(Scope.make()), 60_000)
  const closeLayer = Effect.gen(function*() {
    yield* Effect.zipRight(timers(1), beginRelease)
    yield* Effect.fork(Effect.map(timers(2), () => holders.delete(holder)))
    yield* awaitEndingHolders(holders)
  })
  await Effect.runPromise(Fiber.join(Effect.runSync(Effect.forkDaemon(closeLayer))))
  expect(holders.size).toBe(0)
})
