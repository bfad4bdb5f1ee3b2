/**
 * Dead and live holders, and processes that try once each, whatever the clocks of the service's servers show.
 *
 * With expiry by observation, each process stores its observation for the next.
 */
import { assert, describe, it } from "@effect/vitest"
import { Effect, Fiber, Scope } from "effect"
import type * as Gcs from "../../../src/layers/Gcs.ts"
import { immediately } from "../../support/immediately.ts"
import { GcsServer, problem } from "../../support/servers/GcsServer.ts"
import { open, pass, ttl } from "./gcsLocks.ts"

const hour = 3_600_000
const grace = 2000
const skew = 10_000

const watched = { expiry: undefined } as const

/** Whether a new process that tries once gets the lock. */
const triesOnce = (server: GcsServer, ownerId: string, options: Partial<Gcs.Options> = {}) =>
  Effect.scoped(
    Effect.map(
      Effect.flatMap(open(server, { ...watched, ...options }), ({ tryAcquire }) => tryAcquire(ownerId)),
      ({ _tag }) => _tag === "Acquired"
    )
  )

/** After how long one of many processes, one each `pause` milliseconds, gets the lock; `undefined` if none did in time. */
const takenAfter = (server: GcsServer, pause: number, maxWait: number, options?: Partial<Gcs.Options>) =>
  Effect.gen(function*() {
    for (let waited = 0; waited <= maxWait; waited += pause) {
      if (yield* triesOnce(server, `after-${waited}`, options)) return waited
      yield* pass(pause)
    }
    return undefined
  })

/** A lock whose holder's process has just died. */
const orphaned = Effect.gen(function*() {
  const server = new GcsServer()
  yield* (yield* open(server, watched)).acquire("dead")
  return server
})

/** Every other answer comes from a server whose clock is that far ahead. */
const secondServer = (server: GcsServer, ahead: () => number) => {
  let answers = 0
  server.settings.ahead = () => ++answers % 2 === 0 ? ahead() : 0
}

const never = ttl + grace
const latest = (pause: number) => ttl + grace + skew + 1000 + 5000 + pause

describe("a dead holder's lock and processes that try once each", () => {
  for (const ahead of [0, 5000, -5000]) {
    it.effect(`the lock is free after its ttl and the allowed skew if one of two clocks is off by ${ahead / 1000} s`, () =>
      Effect.gen(function*() {
        for (const pause of [1000, 1300, 30_000]) {
          const server = yield* orphaned
          secondServer(server, () => ahead)
          const taken = yield* takenAfter(server, pause, hour / 10)
          assert(taken !== undefined, "nobody got it")
          assert.isAtLeast(taken, never)
          assert.isAtMost(taken, latest(pause))
        }
      }))
  }

  it.effect("the lock becomes free even if the clock of one or all servers is set by an hour meanwhile", () =>
    Effect.gen(function*() {
      for (const step of [hour, -hour]) {
        for (const isAlone of [true, false]) {
          const server = yield* orphaned
          let ahead = 0
          if (isAlone) secondServer(server, () => ahead)
          else server.settings.ahead = () => ahead
          assert.isUndefined(yield* takenAfter(server, 1000, 5000))
          ahead = step
          const taken = yield* takenAfter(server, 1000, hour / 10)
          assert(taken !== undefined, "nobody got it")
          assert.isAtLeast(taken + 6000, never)
          assert.isAtMost(taken, 3 * latest(1000))
        }
      }
    }))

  it.effect("the lock becomes free although answers have no Date", () =>
    Effect.gen(function*() {
      const server = yield* orphaned
      server.settings.dates = false
      const taken = yield* takenAfter(server, 1000, hour / 10, { expiry: "serverDate" })
      assert(taken !== undefined, "nobody got it")
      assert.isAtLeast(taken, never)
      assert.isAtMost(taken, latest(1000))
    }))

  it.effect("no object is left after the lock is taken over and released", () =>
    Effect.gen(function*() {
      const server = yield* orphaned
      yield* triesOnce(server, "early")
      assert.deepStrictEqual([...server.data.objects.keys()].sort(), ["locks/n-/l-k", "locks/n-/s-k"])
      yield* pass(latest(0))
      const next = yield* open(server, watched)
      const { handle } = yield* next.acquire("next")
      yield* next.release("next", handle)
      yield* pass(1000)
      assert.strictEqual(server.data.objects.size, 0)
    }))

  it.effect("processes that can't store their observation get Held, not an error, and a long-lived one takes over", () =>
    Effect.gen(function*() {
      const server = yield* orphaned
      const isObservation = (path: string) => /s-k/.test(decodeURIComponent(path))
      for (const kind of ["forbidden", "silent"] as const) {
        server.fault = ({ method, request }) => {
          if (method === "get" || !isObservation(request.path)) return undefined
          return kind === "silent"
            ? { _tag: "Hang", applied: false }
            : { _tag: "Answer", reply: problem(403, "forbidden"), applied: false }
        }
        for (const ownerId of [`${kind}-1`, `${kind}-2`]) {
          const looking = yield* Effect.forkChild(triesOnce(server, ownerId), immediately)
          yield* pass("1 minute")
          assert.isFalse(yield* Fiber.join(looking), ownerId)
        }
      }
      server.fault = () => undefined
      const patient = yield* open(server, watched)
      assert.strictEqual((yield* patient.tryAcquire("patient"))._tag, "Held")
      yield* pass(ttl + grace)
      yield* patient.acquire("patient")
    }))
})

describe("a dead holder's lock with expiry by the server's clock", () => {
  it.effect("the lock is free after its ttl, also if a server's clock is ahead or is set forward by an hour", () =>
    Effect.gen(function*() {
      for (const ahead of [() => 5000, () => -5000, () => hour, (waited: number) => waited > 5000 ? hour : 0]) {
        const server = yield* orphaned
        const died = server.settings.now()
        secondServer(server, () => ahead(server.settings.now() - died))
        const taken = yield* takenAfter(server, 1000, hour / 10, { expiry: "serverDate" })
        assert(taken !== undefined, "nobody got it")
        assert.isAtLeast(taken, never)
        assert.isAtMost(taken, never + 3000)
      }
    }))
})

describe("a renewed lock and processes that try once each", () => {
  it.effect("the lock is never taken over although a server that stamps objects is ahead by the allowed skew", () =>
    Effect.gen(function*() {
      const server = new GcsServer()
      const { now } = server.settings
      let ahead = 0
      server.settings.now = () => now() + ahead
      const holder = yield* open(server, watched)
      let { handle } = yield* holder.acquire("holder")
      for (let round = 0; round < 5; round++) {
        ahead = 0
        yield* pass(500)
        assert.isFalse(yield* triesOnce(server, `early-${round}`))
        yield* pass(ttl - 1000)
        ahead = skew
        assert.isFalse(yield* triesOnce(server, `late-${round}`))
        const renewed = yield* holder.renew("holder", handle)
        assert(renewed._tag === "Renewed")
        handle = renewed.handle
      }
    }))

  it.effect.each(["observed", "serverDate"] as const)(
    "the lock is never taken over, whatever a clock does (expiry: %s)",
    (expiry) =>
      Effect.gen(function*() {
        const jumps: ReadonlyArray<(round: number) => number> = [
          () => 5000,
          () => hour,
          (round) => round * hour,
          (round) => round % 3 === 0 ? hour : 0,
          (round) => -round * hour
        ]
        for (const [jump, whose] of jumps.flatMap((jump) => [[jump, "a server's"], [jump, "the storage's"]] as const)) {
          const server = new GcsServer()
          let round = 0
          if (whose === "a server's") secondServer(server, () => jump(round))
          else {
            const { now } = server.settings
            server.settings.now = () => now() + jump(round)
            server.settings.ahead = () => -jump(round)
          }
          const scope = yield* Scope.make()
          const holder = yield* Scope.provide(open(server, watched), scope)
          let { handle } = yield* holder.acquire("holder")
          for (; round < 20; round++) {
            for (let attempt = 0; attempt < 3; attempt++) {
              assert.isFalse(
                yield* triesOnce(server, `${round}-${attempt}`, { expiry }),
                `${whose} ${jump}, round ${round}`
              )
              yield* pass(1000)
            }
            const renewed = yield* holder.renew("holder", handle)
            assert(renewed._tag === "Renewed")
            handle = renewed.handle
          }
        }
      })
  )
})
