/** What a refused fencing token does to its holder, and the faults that a fence with conditional writes survives. */
import { assert, describe, it } from "@effect/vitest"
import { Cause, Deferred, Effect, Exit, Fiber, Layer, Logger, Option, Random, Schema } from "effect"
import { Fence, Job, Leader, type Lease, type LockLost, withLock } from "effect-lock"
import * as MemoryLock from "effect-lock/layers/Memory"
import { TestClock } from "effect/testing"
import { conditionalStore, Lost, type Way } from "../support/conditionalStore.ts"
import { immediately } from "../support/immediately.ts"
import { backend } from "../support/stubBackend.ts"
import { leaseWith } from "./leases.ts"

/** A backend, a register, and an effect that claims the register with a later token. */
const setUp = Effect.gen(function*() {
  const { holder, provide } = yield* backend()
  const register = yield* Effect.provide(Fence.Register, Fence.layerMemory)
  const value = 10n ** 19n
  const later = (): Fence.Token => ({ value, ownerId: "later", backend: "memory" })
  return {
    holder,
    later,
    register,
    raise: register.claim("k", later()),
    on: <A, E, R>(self: Effect.Effect<A, E, R>) =>
      provide(Effect.provideService(self, Fence.Register, register)).pipe(Effect.provide(Logger.layer([])))
  }
})

describe("a refused fencing token", () => {
  it.effect("a refusal ends the lease and interrupts its work, with FenceRejected as the cause", () =>
    Effect.gen(function*() {
      const { holder, on, raise } = yield* setUp
      let went = false
      const work = Effect.gen(function*() {
        const lease = yield* withLock("k")
        const claimed = yield* Fence.claim(lease)
        yield* raise
        return yield* lease.guard(Effect.andThen(Effect.ignore(claimed.check), Effect.sync(() => went = true)))
      })
      const exit = yield* Effect.exit(on(Effect.scoped(work)))
      const lost = Option.getOrThrow(Exit.findErrorOption(exit)) as LockLost
      assert.strictEqual(lost._tag, "LockLost")
      assert.strictEqual(lost.reason, "Taken")
      assert.instanceOf(lost.cause, Fence.FenceRejected)
      assert.match(lost.message, /was lost: resource "k" refused fencing token \d+ of memory/)
      assert.isFalse(went)
      assert.isUndefined(yield* holder("k"), "the lock is still released")
    }))

  it.effect("a refusal of an earlier lease's token does not end the current lease", () =>
    Effect.gen(function*() {
      const { on } = yield* setUp
      const both = Effect.gen(function*() {
        const first = yield* withLock("k")
        const old = yield* Fence.claim(first)
        yield* first.release
        const second = yield* withLock("k")
        yield* Fence.claim(second)
        yield* Effect.flip(old.check)
        return yield* second.check
      })
      yield* on(Effect.scoped(both))
    }))

  it.effect("a refusal ends a leader's term even if the work ignores it, and later terms back off", () =>
    Effect.gen(function*() {
      const { on, raise } = yield* setUp
      const terms: Array<number> = []
      let acts = 0
      const body = (term: Lease) =>
        Effect.gen(function*() {
          terms.push(yield* Effect.clockWith((clock) => clock.currentTimeMillis))
          const claimed = yield* Effect.option(Fence.claim(term))
          const act = Effect.andThen(
            Effect.ignore(Option.match(claimed, { onNone: () => Effect.void, onSome: ({ check }) => check })),
            Effect.sync(() => acts++)
          )
          return yield* Effect.forever(Effect.andThen(act, Effect.sleep("100 millis")))
        })
      const running = yield* Effect.forkChild(on(Leader.run("k", body, { away: "1 second" })), immediately)
      yield* Effect.repeat(TestClock.adjust("100 millis"), { times: 9 })
      assert.lengthOf(terms, 1)
      const before = acts
      yield* raise
      yield* Effect.repeat(TestClock.adjust("100 millis"), { times: 1200 })
      assert.strictEqual(acts, before, "nothing was done under a refused token")
      const pauses = terms.slice(2).map((at, i) => at - terms[i + 1]!)
      assert.isAbove(pauses.length, 4)
      // Half of each is left to chance: 0.5 to 1 s, 1 to 2 s, and so on up to 30 s.
      pauses.forEach((pause, i) =>
        assert.isAtLeast(pause, Math.min(500 * 2 ** (i + 1), 15_000), JSON.stringify(pauses))
      )
      yield* Fiber.interrupt(running)
    }))

  it.effect("a refusal that another process reports ends the leader's term, and is logged", () =>
    Effect.gen(function*() {
      const { later, on } = yield* setUp
      const terms: Array<string> = []
      const codec = Schema.toCodecJson(Fence.FenceRejected)
      const body = (term: Lease) =>
        Effect.gen(function*() {
          terms.push(term.ownerId)
          if (terms.length > 1) return "led"
          const { ownerId, value } = yield* Fence.of(term)
          const token = { value, ownerId, backend: "memory" }
          const encoded = yield* Schema.encodeEffect(codec)(
            new Fence.FenceRejected({ resource: "k", token, seen: later() })
          )
          return yield* Effect.fail(yield* Schema.decodeUnknownEffect(codec)(encoded))
        })
      const running = yield* Effect.forkChild(on(Leader.run("k", body)), immediately)
      yield* TestClock.adjust("1 second")
      assert.strictEqual(yield* Fiber.join(running), "led")
      assert.strictEqual(new Set(terms).size, 2)
      // In the background too, where it is no failure of the work.
      const lines: Array<string> = []
      const logger = Logger.layer([Logger.make(({ message }) => void lines.push(String(message)))])
      terms.length = 0
      yield* on(Effect.provide(Layer.build(Leader.layer("k", body)), logger))
      yield* TestClock.adjust("5 seconds")
      assert.isAtLeast(new Set(terms).size, 2)
      assert.deepStrictEqual(lines.filter((line) => line.includes("failed")), [])
      assert.lengthOf(lines.filter((line) => line.includes("was lost: resource \"k\" refused")), 1)
    }))

  it.effect("a refusal also ends the term of a leader in the background", () =>
    Effect.gen(function*() {
      const { on, raise } = yield* setUp
      const terms: Array<number> = []
      const stand = Effect.gen(function*() {
        const leader = yield* Leader.make("k", { away: "1 second" })
        yield* raise
        const lead = leader.whileLeader(Effect.gen(function*() {
          const { term } = (yield* leader.status) as Extract<Leader.Status, { readonly _tag: "Leader" }>
          terms.push(yield* Effect.clockWith((clock) => clock.currentTimeMillis))
          yield* Fence.claim(term)
        }))
        return yield* Effect.forever(Effect.andThen(Effect.exit(lead), Effect.sleep("100 millis")))
      })
      const running = yield* Effect.forkChild(on(Effect.scoped(stand)), immediately)
      yield* Effect.repeat(TestClock.adjust("100 millis"), { times: 600 })
      assert.isAbove(terms.length, 3)
      assert.isBelow(terms.length, 12, "the leader backs off")
      yield* Fiber.interrupt(running)
    }))

  it.effect("a refusal fails a job with LockLost", () =>
    Effect.gen(function*() {
      const { on, raise } = yield* setUp
      const work = Effect.gen(function*() {
        const claimed = yield* Fence.claim(yield* Job.assertGuarded("k"))
        yield* raise
        yield* claimed.check
      })
      const exit = yield* Effect.exit(on(Job.guard(work, "k", { atMostFor: "1 minute" })))
      assert(Exit.isFailure(exit))
      const lost = Option.getOrThrow(Cause.findErrorOption(exit.cause)) as LockLost
      assert.strictEqual(lost.reason, "Taken")
      assert.instanceOf(lost.cause, Fence.FenceRejected)
    }))
})

describe("a fence", () => {
  it.effect("Fence.of fails with FenceUnavailable if the backend has no tokens", () =>
    Effect.gen(function*() {
      const { provide } = yield* backend((real) => ({
        tryAcquire: (request) =>
          Effect.map(
            real.tryAcquire(request),
            (reply) => reply._tag === "Acquired" ? { ...reply, fencingToken: Option.none() } : reply
          )
      }))
      const lease = yield* provide(withLock("k"))
      assert.strictEqual((yield* Effect.flip(Fence.of(lease)))._tag, "FenceUnavailable")
    }))

  it.effect("a later holder waits until a guarded write ends, but the writer's own check does not", () =>
    Effect.gen(function*() {
      const { later, on, register } = yield* setUp
      const done: Array<string> = []
      const note = (what: string) => Effect.sync(() => done.push(what))
      const writing = yield* Effect.forkChild(
        on(Effect.scoped(Effect.gen(function*() {
          const { check, guard } = yield* Fence.claim(yield* withLock("k"))
          yield* guard(Effect.gen(function*() {
            yield* note("writes")
            yield* Effect.sleep("1 second")
            yield* check
            yield* note("has written")
          }))
        }))),
        immediately
      )
      yield* TestClock.adjust(0)
      assert.deepStrictEqual(done, ["writes"])
      const claiming = yield* Effect.forkChild(
        Effect.andThen(register.claim("k", later()), note("claimed")),
        immediately
      )
      yield* TestClock.adjust("1 second")
      yield* Fiber.join(writing)
      yield* Fiber.join(claiming)
      assert.deepStrictEqual(done, ["writes", "has written", "claimed"])
    }))

  it("FenceRejected can be written as JSON", () => {
    const token = { value: 1n, ownerId: "a", backend: "redis" }
    const rejected = new Fence.FenceRejected({ resource: "r", token, seen: { ...token, value: 2n } })
    assert.match(JSON.stringify(rejected), /"value":"2"/)
  })

  it.effect("a token survives a round trip through JSON", () =>
    Effect.gen(function*() {
      const token = yield* Effect.flatMap(withLock("k"), Fence.of)
      const read = Schema.decodeUnknownSync(Schema.toCodecJson(Fence.Token))(JSON.parse(JSON.stringify(token)))
      assert.deepStrictEqual(read, { ...token })
    }).pipe(Effect.provide(MemoryLock.layer())))
})

describe("a fence in a store with conditional writes", () => {
  const increment = (value: number) => Effect.succeed(value + 1)
  /** Runs `self` while enough virtual time passes for the fence's retries. */
  const withRetries = <A, E, R>(self: Effect.Effect<A, E, R>) =>
    Effect.forkChild(self, immediately).pipe(Effect.tap(() => TestClock.adjust("1 minute")), Effect.flatMap(Fiber.join))

  const ways: Readonly<Record<string, ReadonlyArray<Way>>> = {
    "the write is done, its reply is lost, and the retry of the client is refused": [[true, false]],
    "the write is done, and its reply is lost": [[true, "lost"]],
    "the write is lost": [[false, "lost"]],
    "the store reports a conflict three times": [[false, false], [false, false], [false, false]]
  }
  for (const [what, faults] of Object.entries(ways)) {
    it.effect(`an update is applied once if ${what}`, () =>
      Effect.gen(function*() {
        const { store, value, ways } = conditionalStore()
        const { update } = yield* Fence.conditional(store).claim(yield* leaseWith(1n))
        yield* update(increment)
        ways.push(...faults)
        yield* withRetries(update(increment))
        assert.strictEqual(yield* value, 2)
      }))
  }

  /** Starts an update whose write is stored or not, and then fails once `loseReply` runs. */
  const updateWithoutReply = Effect.fnUntraced(function*(isStored: boolean) {
    const { store, value } = conditionalStore()
    const lease = yield* leaseWith(1n)
    const reply = yield* Deferred.make<never, Lost>()
    const write: typeof store.write = (resource, next, version) =>
      next.value === 100 && !Deferred.isDoneUnsafe(reply)
        ? Effect.andThen(isStored ? store.write(resource, next, version) : Effect.void, Deferred.await(reply))
        : store.write(resource, next, version)
    const { update } = yield* Fence.conditional({ ...store, write }).claim(lease)
    const updating = yield* Effect.forkChild(update((value) => Effect.succeed(value + 100)), immediately)
    const loseReply = Effect.andThen(Deferred.fail(reply, new Lost()), Fiber.join(updating))
    return { fence: Fence.conditional(store), lease, loseReply, update, value }
  })

  for (const isStored of [true, false]) {
    const what = isStored ? "reply" : "write"

    it.effect(`an update is applied once if its ${what} is lost while another fiber updates`, () =>
      Effect.gen(function*() {
        const { loseReply, update, value } = yield* updateWithoutReply(isStored)
        yield* update(increment)
        assert.strictEqual(yield* loseReply, isStored ? 100 : 101)
        assert.strictEqual(yield* value, 101)
      }))

    it.effect(`an update is applied once if its ${what} is lost while its holder claims through another fence`, () =>
      Effect.gen(function*() {
        const { fence, lease, loseReply, value } = yield* updateWithoutReply(isStored)
        yield* fence.claim(lease)
        yield* loseReply
        assert.strictEqual(yield* value, 100)
      }))
  }

  it.effect("concurrent updates are each applied once, although writes and replies are delayed or lost", () =>
    Effect.gen(function*() {
      const { store, value } = conditionalStore()
      const delay = Effect.flatMap(Random.nextIntBetween(1, 20), Effect.sleep)
      const travel = Effect.filterOrFail(Effect.andThen(delay, Random.next), (chance) => chance > 0.1, () => new Lost())
      const fence = Fence.conditional({
        initial: 0,
        read: (resource) => Effect.tap(Effect.andThen(delay, store.read(resource)), delay),
        write: (...request) => Effect.tap(Effect.andThen(travel, store.write(...request)), travel)
      })
      const { update } = yield* withRetries(fence.claim(yield* leaseWith(1n)))
      const results = yield* withRetries(Effect.replicateEffect(update(increment), 300, { concurrency: 4 }))
      assert.strictEqual(yield* value, 300)
      assert.strictEqual(new Set(results).size, 300)
    }).pipe(Random.withSeed("updates")))

  it.effect("an update is rejected if a later holder claimed the fence while the reply was lost", () =>
    Effect.gen(function*() {
      const { store, value, ways } = conditionalStore()
      const fence = Fence.conditional(store)
      const old = yield* fence.claim(yield* leaseWith(1n))
      const late = yield* withRetries(Effect.flip(old.update((value) =>
        Effect.gen(function*() {
          const next = yield* fence.claim(yield* leaseWith(2n))
          yield* next.update(() => Effect.succeed(10))
          ways.push([false, "lost"])
          return value + 1
        })
      )))
      assert.instanceOf(late, Fence.FenceRejected)
      assert.strictEqual(yield* value, 10)
    }))

  it.effect("a claim fails if no reply ever comes, and dies if the store refuses every write", () =>
    Effect.gen(function*() {
      const give = (answer: boolean | "lost") =>
        Effect.gen(function*() {
          const { store } = conditionalStore(Array.from({ length: 100 }, (): Way => [false, answer]))
          const claiming = yield* Effect.forkChild(
            Effect.exit(Fence.conditional(store).claim(yield* leaseWith(1n))),
            immediately
          )
          yield* TestClock.adjust("1 minute")
          const exit = yield* Fiber.join(claiming)
          assert(Exit.isFailure(exit))
          return exit.cause
        })
      assert.isFalse(Cause.hasDies(yield* give("lost")))
      assert.match(Cause.pretty(yield* give(false)), /the store refuses to write on version undefined/)
    }))
})
