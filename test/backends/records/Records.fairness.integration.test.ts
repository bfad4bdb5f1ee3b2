/**
 * Fairness and the number of requests under contention, on a store of records that is 20 ms away, in virtual time.
 */
import { assert, describe, it } from "@effect/vitest"
import { Effect, Option, Schedule } from "effect"
import { Lock, LockBackend, Permits } from "effect-lock"
import { maxHolders } from "../../../src/backends/records/parts.ts"
import { type Part, reader } from "../../../src/internal/common/contract/parts.ts"
import { operationsWith } from "../../support/backends/operations.ts"
import { sized } from "../../support/size.ts"
import { DistantStore, type Kind } from "./distantStore.ts"

const seeds = Array.from({ length: sized({ whole: 8, sample: 1 }) }, (_, seed) => seed)

type Guard = (work: Effect.Effect<unknown>) => Effect.Effect<unknown, unknown, LockBackend>

const three = Permits.make("k", 3)
const guards = {
  "the lock": (work) => Lock.guard(work, "k"),
  "the lock with a cooldown": (work) => Lock.guard(work, "k", { restFor: 200 }),
  "a read lock": (work) => Lock.guardRead(work, "k"),
  "one permit": (work) => three.withPermit(work),
  "all permits": (work) => three.withPermits(3)(work)
} satisfies Record<string, Guard>

const all = <A, E, R>(effects: ReadonlyArray<Effect.Effect<A, E, R>>) =>
  Effect.all(effects, { concurrency: "unbounded" })

/** Twelve callers that each ask again after they release, while `shouldContinue` returns true. */
const backlog = (guard: Guard, hold: number, shouldContinue: () => boolean, onServed: () => void) => {
  const work = Effect.suspend(() =>
    shouldContinue() ? Effect.andThen(Effect.sync(onServed), Effect.sleep(hold)) : Effect.void
  )
  return all(
    Array.from({ length: 12 }, (_, at) => Effect.delay(Effect.repeat(guard(work), { while: shouldContinue }), 7 * at))
  )
}

describe("one caller beside a busy process that is nearer to the store", () => {
  // A waiter reserves only after a second, and may then sleep for two. So more short holds pass it than long ones.
  const cases = [
    ["the lock", "the lock", 500, 8],
    ["the lock", "the lock", 30, 80],
    ["the lock", "the lock", 90_000, 1],
    ["the lock with a cooldown", "the lock", 30, 16],
    ["the lock with a cooldown", "one permit", 30, 16],
    ["the lock", "a read lock", 500, 8],
    ["a read lock", "the lock", 30, 60],
    ["one permit", "one permit", 500, 24],
    ["one permit", "one permit", 80_000, 9],
    ["all permits", "one permit", 500, 8],
    ["one permit", "all permits", 500, 6]
  ] as const
  for (const kind of ["polls", "wakes"] as const) {
    for (const [busy, wanted, hold, maxPassed] of cases) {
      it(`a waiter gets ${wanted} while a busy process takes ${busy} for ${hold} ms at a time (${kind})`, () => {
        const passed = seeds.map((seed) => {
          const store = new DistantStore(seed, kind)
          let [served, isServed] = [0, false]
          store.start(backlog(guards[busy], hold, () => !isServed && served < 20 * maxPassed, () => served++), 14)
          const waiter = store.start(Effect.gen(function*() {
            yield* Effect.sleep(1000)
            const before = served
            yield* guards[wanted](Effect.sync(() => isServed = true))
            return served - before
          }))
          store.run()
          return waiter.result()
        })
        // Readers write without a pause, so it is chance when a reservation hits a gap.
        const isChance = busy === "a read lock" && kind === "polls"
        const above = passed.filter((count) => count > maxPassed)
        assert.isAtMost(above.length, isChance ? seeds.length / 2 : 0, `by seed: ${passed}`)
        assert.isAtMost(Math.max(...passed), 4 * maxPassed, `by seed: ${passed}`)
      })
    }
  }
})

it("a reservation does not make a waiter use up its custom schedule early", () => {
  const store = new DistantStore(0)
  let isServed = false
  store.start(backlog(guards["the lock"], 3000, () => !isServed, () => {}), 14)
  const schedule = Schedule.upTo(Schedule.spaced("1 second"), { times: 8 })
  const served = Effect.ensuring(Lock.guard(Effect.void, "k", { schedule }), Effect.sync(() => isServed = true))
  const waiter = store.start(Effect.delay(served, 1500))
  store.run()
  waiter.result()
})

describe("four busy processes", () => {
  for (const kind of sized<ReadonlyArray<Kind>>({ whole: ["polls", "wakes"], sample: ["polls"] })) {
    for (const what of ["the lock", "one permit"] as const) {
      it(`each process gets its share of ${what} (${kind})`, () => {
        for (const seed of seeds) {
          const [store, served] = [new DistantStore(seed, kind), [0, 0, 0, 0]]
          const shouldContinue = () => served.reduce((sum, each) => sum + each) < 160
          const processes = served.map((_, at) =>
            store.start(backlog(guards[what], 500, shouldContinue, () => served[at]!++))
          )
          store.run()
          for (const { result } of processes) result()
          assert.isAtLeast(Math.min(...served), 16, `seed ${seed}: ${served}`)
        }
      })
    }
  }
})

it("a process that writes constantly does not starve another process's renewals", () => {
  for (const seed of seeds) {
    const store = new DistantStore(seed)
    let isOver = false
    const holder = store.start(Effect.ensuring(
      Lock.guardRead(Effect.sleep(12_000), "k", { ttl: 9000 }),
      Effect.sync(() => isOver = true)
    ))
    store.start(Effect.delay(backlog(guards["a read lock"], 5, () => !isOver, () => {}), 100), 16)
    store.run()
    holder.result()
  }
})

describe("a standby", () => {
  const one = Permits.make("k", 1)
  const two = Permits.make("k", 2)
  const long = sized({ whole: 3_600_000, sample: 150_000 })

  /**
   * Counts the standby's writes. The first holder holds for `first` milliseconds, and the second for the rest of
   * `long`.
   */
  const writesBehind = (guard: Guard, holders: number, first: number): number => {
    const store = new DistantStore(0)
    const lead = Effect.andThen(guard(Effect.sleep(first)), first < long ? guard(Effect.sleep(long)) : Effect.void)
    for (let each = 0; each < holders; each++) store.start(each === 0 ? lead : guard(Effect.sleep(long + first)))
    const standby = store.start(Effect.delay(Effect.timeoutOption(guard(Effect.void), long - 10_000), 1000))
    let writes = NaN
    store.start(Effect.delay(Effect.sync(() => writes = standby.traffic.writes), long - 20_000))
    store.run()
    assert.isTrue(Option.isNone(standby.result()))
    return writes
  }

  it("a standby writes nothing while the holders stay the same", () => {
    assert.strictEqual(writesBehind(guards["the lock"], 1, long), 0)
    assert.strictEqual(writesBehind((work) => one.withPermit(work), 1, long), 0)
  })

  it("a standby writes once when the leader changes, and for a minute when a permit changes hands", () => {
    assert.strictEqual(writesBehind(guards["the lock"], 1, 5000), 1)
    assert.isAtMost(writesBehind((work) => two.withPermit(work), 2, 5000), 31)
  })
})

describe("128 operations on one lock at once", () => {
  const operations = operationsWith({ ttl: "30 seconds", budget: "1 second", unanswered: false })
  const tryAcquire = (ownerId: string, part: Part, follows = true) =>
    LockBackend.use((backend) => operations(backend).tryAcquire(ownerId, { part, follows }))

  for (const kind of ["polls", "wakes"] as const) {
    for (const [part, room] of [[reader, maxHolders], [{ permits: 1, limit: 50 }, 50]] as const) {
      it(`128 callers share a few requests, sent one at a time, on a lock with room for ${room} (${kind})`, () => {
        const store = new DistantStore(0, kind)
        const ids = Array.from({ length: 128 }, (_, index) => `a${index}`)
        const { result, traffic } = store.start(
          LockBackend.use(Effect.fnUntraced(function*(backend) {
            const { release, renew } = operations(backend, { part })
            const replies = yield* all(ids.map((id) => tryAcquire(id, part)))
            const held = replies.flatMap((reply, at) =>
              reply._tag === "Acquired" ? { ownerId: ids[at]!, handle: reply.handle } : []
            )
            const renewed = yield* all(held.map(({ handle, ownerId }) => renew(ownerId, handle)))
            const released = yield* all(ids.map((ownerId, at) => release(ownerId, held[at]?.handle)))
            return [
              held.map(({ ownerId }) => ownerId),
              renewed.filter(({ _tag }) => _tag === "Renewed").length,
              released.filter((each) => each === "Released").length
            ]
          })),
          30
        )
        store.run()
        assert.deepStrictEqual(result(), [ids.slice(0, room), room, room])
        assert.strictEqual(traffic.maxInFlight, 1)
        assert.isAtMost(traffic.reads + traffic.writes, kind === "polls" ? 7 : 11)
      })
    }
  }

  for (const [weights, granted] of [[[3, 1, 1], 0], [[1, 3, 1], 1]] as const) {
    it(`a caller does not pass an earlier one that does not fit: ${weights.join(", ")} of two free permits`, () => {
      for (const isOwn of [true, false]) {
        const store = new DistantStore(0)
        const others = tryAcquire("other", { permits: 3, limit: 5 })
        if (!isOwn) store.start(others)
        const { result } = store.start(Effect.gen(function*() {
          yield* isOwn ? others : Effect.sleep(100)
          const replies = yield* all(weights.map((permits, at) => tryAcquire(`a${at}`, { permits, limit: 5 })))
          return [...replies, yield* tryAcquire("later", { permits: 1, limit: 5 })].map(({ _tag }) =>
            _tag === "Acquired"
          )
        }))
        store.run()
        assert.deepStrictEqual(result(), [...weights.map((_, at) => at < granted), true])
      }
    })
  }

  it("a caller that is not queued may pass an earlier one that does not fit", () => {
    const store = new DistantStore(0)
    const { result } = store.start(
      all([3, 3, 1].map((permits, at) => tryAcquire(`a${at}`, { permits, limit: 5 }, false)))
    )
    store.run()
    assert.deepStrictEqual(result().map(({ _tag }) => _tag), ["Acquired", "Held", "Acquired"])
  })

  it("every reader of four processes gets its read lock at the first attempt", () => {
    for (const seed of seeds) {
      const store = new DistantStore(seed)
      const read = (at: number) => Effect.delay(Lock.guardRead(Effect.sleep(100), "k", { wait: 0 }), 15 * at)
      const readers = all(Array.from({ length: 20 }, (_, at) => read(at)))
      const processes = [20, 22, 25, 30].map((distance) => store.start(readers, distance))
      store.run()
      for (const { result } of processes) result()
    }
  })
})
