/** On real masters, a held lease returns to those that lack it, and a lost lease never does. */
import { assert, describe, it } from "@effect/vitest"
import { Duration, Effect, Latch } from "effect"
import * as Acquire from "../../../src/backends/redlock/acquire.ts"
import type { QuorumNode } from "../../../src/backends/redlock/node.ts"
import * as Nodes from "../../../src/backends/redlock/nodeOptions.ts"
import * as Quorum from "../../../src/backends/redlock/quorum.ts"
import * as RenewAndRelease from "../../../src/backends/redlock/renewAndRelease.ts"
import { granted } from "../../support/backends/operations.ts"
import { isInstalled } from "../../support/servers/ServerProcess.ts"
import { until } from "../../support/until.ts"
import { allFree, allHold, backendOn, grantOnAll, type Master, masters, operations, ttl } from "./masters.ts"

const lockName = "effect-lock:redlock::l:{k}"

/** Acquires and releases the lock on exactly these masters. On a minority, that is what a failed try does. */
const visit = Effect.fnUntraced(function*(of: ReadonlyArray<Master>, ownerId: string) {
  const locks = operations(yield* backendOn(of))
  yield* grantOnAll(of, locks, ownerId)
  yield* allFree(of, locks.release(ownerId))
}, Effect.scoped)

const expireOn = (of: ReadonlyArray<Master>) =>
  Effect.forEach(of, ({ client }) => Effect.promise(() => client.del(lockName)))

/** A holder on all masters. After `stallAt(n)`, a node's copies wait for `resume` at their nth request or reply. */
const stallingHolder = Effect.fnUntraced(function*(all: ReadonlyArray<Master>) {
  const resumed = yield* Latch.make()
  const state = { stallsAt: 0, stalled: 0 }
  const stalling = (node: QuorumNode): QuorumNode => {
    let messages = 0
    const gate = Effect.suspend(() => {
      if (state.stallsAt === 0 || ++messages !== state.stallsAt) return Effect.void
      state.stalled++
      return resumed.await
    })
    return { ...node, take: (take) => Effect.tap(Effect.flatMap(gate, () => node.take(take, 30_000)), gate) }
  }
  const nodes = yield* Nodes.open(all.map(({ proxied }) => proxied), "")
  const settings = { drift: 0.01, nodeTimeout: 30_000, maxTtl: 300_000, restartGuard: false }
  const quorum = yield* Quorum.make(nodes.map(stalling), settings)
  const request = { key: "k", ownerId: "holder", ttl, budget: Duration.seconds(90) }
  const attempt = Acquire.tryAcquire(quorum, { ...request, metadata: {}, willWait: true })
  const { handle } = granted(yield* Effect.retry(attempt, { times: 9 }))
  const renew = RenewAndRelease.renew(quorum, { ...request, handle })
  const idle = until("the repairs have ended", Effect.sync(() => quorum.stragglers.size === 0))
  yield* allHold(all, "holder", renew)
  yield* idle
  const stallAt = Effect.fnUntraced(function*(message: number) {
    state.stallsAt = message
    yield* renew
    yield* until("the copies stall", Effect.sync(() => state.stalled === all.length - quorum.majority))
  })
  return { renew, stallAt, resume: Effect.andThen(resumed.open, idle) }
})

describe.skipIf(!isInstalled("redis-server")).each([3, 5])("repairs on %i masters", (count) => {
  const majority = (count + 1) / 2

  it.live("a lease returns past a waiter's token, and then survives the failure of a minority", () =>
    Effect.gen(function*() {
      const all = yield* masters(count)
      const [locks, rival] = [operations(yield* backendOn(all)), operations(yield* backendOn(all))]
      const { handle } = yield* grantOnAll(all, locks, "holder")
      yield* expireOn(all.slice(majority))
      yield* visit(all.slice(majority), "waiter")
      yield* allHold(all, "holder", Effect.andThen(rival.queue("rival"), locks.renew("holder", handle)))
      yield* Effect.forEach(all.slice(0, count - majority), ({ kill }) => kill)
      assert.strictEqual(yield* locks.renewalOutcome("holder", handle), "Renewed")
      yield* rival.queue("rival")
    }))

  it.live("a grant that a minority has refused is completed without a renewal", () =>
    Effect.gen(function*() {
      const all = yield* masters(count)
      const largerToken = `${Date.now() + 50_000}000`
      for (const { client } of all.slice(majority)) {
        yield* Effect.promise(() => client.set("effect-lock:redlock::f:{k}", largerToken))
      }
      yield* operations(yield* backendOn(all)).acquire("holder")
      yield* allHold(all, "holder", Effect.void)
    }))

  it.live("the next grant removes a cooldown whose end a minority has missed", () =>
    Effect.gen(function*() {
      const all = yield* masters(count)
      // A refusal that times out does not show the cooldown, so each master gets a minute, a third of the budget.
      const locks = operations(yield* backendOn(all, { perNodeTimeout: "1 minute" }))
      const budget = "3 minutes"
      // Connect first: a master that is still connecting at the release is never asked, so its cooldown is not seen.
      yield* grantOnAll(all, locks, "earlier")
      yield* allFree(all, locks.release("earlier"))
      for (const { client } of all.slice(majority)) {
        const cooldown = `1|closed%3Apause|1|1|${Math.floor(Date.now() / 1000) - 60}.0|d|{}`
        yield* Effect.promise(() => client.set(lockName, cooldown, "PX", 3_600_000))
      }
      yield* locks.release("holder", (yield* locks.acquire("holder", { budget })).handle, { budget })
      yield* allFree(all)
    }))

  it.live.each(["a break", "a flush"])(
    "a stalled copy does not revive a lease that %s has ended",
    (cause) =>
      Effect.gen(function*() {
        const all = yield* masters(count)
        const shared = all[majority - 1]!
        // The messages are the first copy, its refusal, and the copy after the confirmation.
        for (const message of [1, 2, 3]) {
          const holder = yield* stallingHolder(all)
          yield* expireOn(all.slice(majority))
          yield* visit(all.slice(majority), `waiter-${message}`)
          yield* holder.stallAt(message)
          if (cause === "a flush") yield* Effect.promise(() => shared.client.flushall())
          else yield* operations(yield* backendOn([shared])).breakLock("holder", true)
          yield* visit(all.slice(majority - 1), `successor-${message}`)
          yield* holder.resume
          assert.strictEqual((yield* holder.renew)._tag, "Lost", `stalled at message ${message}`)
          yield* expireOn(all)
        }
      })
  )
})
