/**
 * On PostgreSQL, waiters that poll get their turns beside waiters that listen.
 *
 * The tests make each attempt and move the database's clock, so the machine's speed does not count.
 */
import * as NodeServices from "@effect/platform-node/NodeServices"
import { assert, describe, it } from "@effect/vitest"
import { Duration, Effect } from "effect"
import { parseQueue } from "../../../../src/backends/sql/postgres/queueEntries.ts"
import { type Part, reader } from "../../../../src/internal/common/contract/parts.ts"
import { granted } from "../../../support/backends/operations.ts"
import { postgresDatabase } from "../../../support/backends/sqlDatabases.ts"
import { latest, startVersion } from "../../../support/released/versions.ts"
import { hasPostgres } from "../../../support/servers/PostgresServer.ts"
import { inTime } from "../../../support/until.ts"
import { type Grant, hours, intercepting, of, partsOn, type Sent, setUp, withFrozenClock } from "../parts/parts.ts"

const postgres = { database: postgresDatabase() }

/** A process that listens and one that polls, whose statements are sent by `instead`. */
const scene = Effect.fnUntraced(function*(instead: (text: string, send: Sent) => Sent = (_, send) => send) {
  const { open, root } = yield* setUp(postgres)
  const clock = { now: Date.now() }
  const sent: Array<string> = []
  const listeners = yield* partsOn(withFrozenClock(yield* open, clock), { wakeUp: "listen" })
  const pollers = yield* partsOn(intercepting(
    withFrozenClock(root, clock),
    (text, send) => Effect.andThen(Effect.sync(() => sent.push(text)), instead(text, send))
  ))
  const after = (millis: number) => Effect.sync(() => void (clock.now += millis))
  const queue = Effect.map(
    root<{ queue: string }>`SELECT queue FROM effect_lock`,
    ([row]) => parseQueue(row!.queue).map(({ owner }) => owner)
  )
  return { after, listeners, pollers, queue, root, sent }
})

type Scene = Effect.Success<ReturnType<typeof scene>>
type Process = Scene["pollers"]

/** Makes a waiter's attempt, and returns its grant if it got one. */
const tries = (process: Process, ownerId: string, part?: Part) =>
  Effect.map(
    process.attempt(ownerId, part, hours(1), true),
    (reply): Grant | undefined => reply._tag === "Acquired" ? { ...reply, ownerId, part } : undefined
  )

/** Makes a waiter's attempt that must be granted. */
const takes = (process: Process, ownerId: string, part?: Part) =>
  Effect.map(process.attempt(ownerId, part, hours(1), true), (reply): Grant => ({ ...granted(reply), ownerId, part }))

/** Passes the lock from one listener to the next, which has queued for it. */
const passOn = Effect.fnUntraced(function*({ listeners }: Scene, holder: Grant, next: string) {
  yield* listeners.waits(next, holder.part)
  yield* listeners.releaseGrant(holder)
  return yield* takes(listeners, next, holder.part)
})

/** Lets listeners overtake the owner "poller" until it has reserved the lock, and once more. Returns the holder. */
const ignoreReservation = Effect.fnUntraced(function*(setting: Scene, part?: Part) {
  const { after, listeners, pollers } = setting
  const first = yield* takes(listeners, "first", part)
  yield* pollers.waits("poller", part)
  const second = yield* passOn(setting, first, "second")
  yield* Effect.all([after(1000), pollers.waits("poller", part), pollers.waits("poller", part)])
  return yield* passOn(setting, second, "holder")
})

interface Crowd {
  readonly listening: readonly [callers: number, part?: Part]
  readonly polling: readonly [callers: number, part?: Part]
}

const rounds = 40

/**
 * Counts the turns of callers that ask again after each turn. In a round, the holders release, and then every caller
 * makes an attempt. The listeners go first, because a release wakes them at once.
 */
const countTurns = Effect.fnUntraced(function*({ listening, polling }: Crowd) {
  const { after, listeners, pollers } = yield* scene()
  const callersOf = (process: Process, [length, part]: Crowd["polling"]) =>
    Array.from({ length }, () => ({ process, part, turns: 0, grant: undefined as Grant | undefined }))
  const [listenerCalls, pollerCalls] = [callersOf(listeners, listening), callersOf(pollers, polling)]
  const callers = [...listenerCalls, ...pollerCalls]
  const attempts = Effect.forEach(
    callers,
    (caller, index) =>
      Effect.map(tries(caller.process, `caller-${index}-${caller.turns}`, caller.part), (grant) => {
        caller.grant = grant
        if (grant !== undefined) caller.turns++
      })
  )
  const isIdle = () => callers.every(({ grant }) => grant === undefined)
  let idleRounds = 0
  for (let round = 0; round < rounds; round++) {
    for (const { grant, process } of callers) if (grant !== undefined) yield* process.releaseGrant(grant)
    yield* attempts
    // A listener that has just become the first in the queue tries again at once.
    if (isIdle()) yield* attempts
    if (isIdle()) idleRounds++
    yield* after(300)
  }
  const fewest = (calls: typeof callers) => Math.min(...calls.map(({ turns }) => turns))
  return { idleRounds, listener: fewest(listenerCalls), poller: fewest(pollerCalls) }
})

describe.skipIf(!hasPostgres)("waiters that poll PostgreSQL beside waiters that listen", { concurrent: true }, () => {
  const crowds: Readonly<Record<string, Crowd>> = {
    "an exclusive lock": { listening: [3], polling: [2] },
    "an exclusive lock with one listener, which never has to queue": { listening: [1], polling: [2] },
    "an exclusive lock with a crowd that polls": { listening: [2], polling: [5] },
    "single permits": { listening: [4, of(1, 2)], polling: [2, of(1, 2)] },
    "a caller that polls for all permits": { listening: [4, of(1, 2)], polling: [1, of(2, 2)] },
    "a writer that polls": { listening: [3, reader], polling: [1] },
    "a reader that polls": { listening: [3], polling: [1, reader] }
  }
  for (const [name, crowd] of Object.entries(crowds)) {
    it.live(`${name}: every caller gets its turns, and the lock is never left idle`, () =>
      Effect.map(countTurns(crowd), ({ idleRounds, listener, poller }) => {
        assert.isAtLeast(poller, 2, "the fewest turns of a caller that polls")
        assert.isAtLeast(listener, 2, "the fewest turns of a caller that listens")
        assert.strictEqual(idleRounds, 0)
      }))
  }

  it.live("a waiter goes ahead of later listeners, polls within its turn, and takes the lock in one statement", () =>
    Effect.gen(function*() {
      const setting = yield* scene()
      const { after, listeners, pollers, queue, sent } = setting
      const holder = yield* ignoreReservation(setting)
      yield* listeners.waits("later")
      const pauseAfter = (millis: number) =>
        Effect.map(
          Effect.andThen(after(millis), pollers.waits("poller")),
          (held) => Duration.toMillis(held.pollWithin!)
        )
      assert.deepStrictEqual(yield* Effect.forEach([0, 200, 60_000], pauseAfter), [5, 100, 1000])
      assert.deepStrictEqual(yield* queue, ["poller", "later"])
      yield* Effect.andThen(listeners.releaseGrant(holder), listeners.waits("later"))
      sent.length = 0
      const grant = yield* pollers.take("poller")
      assert.deepStrictEqual([sent.length, yield* queue], [1, ["later"]])
      yield* pollers.releaseGrant(grant)
      yield* inTime("the listener is woken", listeners.awaitTurn("later"))
    }))

  it.live("a waiter does not go ahead of a listener that arrived before it", () =>
    Effect.gen(function*() {
      const { after, listeners, pollers, queue } = yield* scene()
      let holder = yield* takes(listeners, "holder")
      const earlier = ["a", "b", "c", "d"]
      yield* Effect.forEach(earlier, (ownerId) => listeners.waits(ownerId))
      yield* Effect.all([after(10), pollers.waits("poller"), after(1000), listeners.waits("later")])
      for (const ownerId of earlier) {
        yield* listeners.releaseGrant(holder)
        holder = yield* takes(listeners, ownerId)
        yield* pollers.waits("poller")
      }
      assert.deepStrictEqual(yield* queue, ["poller", "later"])
    }))

  it.live("a queued waiter takes its turn although another has replaced its reservation", () =>
    Effect.gen(function*() {
      const setting = yield* scene()
      const { listeners, pollers, root } = setting
      const holder = yield* ignoreReservation(setting)
      yield* pollers.waits("poller")
      yield* root`UPDATE effect_lock SET kept = regexp_replace(kept, 'poller%-[0-9]+', 'older%-1')`
      yield* Effect.andThen(listeners.releaseGrant(holder), pollers.take("poller"))
    }))

  it.live("a waiter reserves a free lock that is saved for a listener", () =>
    Effect.gen(function*() {
      const setting = yield* scene()
      const { after, listeners, pollers } = setting
      const first = yield* takes(listeners, "first")
      yield* pollers.waits("poller")
      const holder = yield* passOn(setting, first, "holder")
      yield* Effect.all([after(1000), listeners.waits("next"), listeners.releaseGrant(holder)])
      const { holders, maxBackoff } = yield* pollers.waits("poller")
      assert.deepStrictEqual([holders, maxBackoff], [[], 5])
    }))

  for (const [name, part] of [["the lock", undefined], ["a permit", of(1, 1)]] as const) {
    it.live(`a waiter for ${name} that gives up passes its turn on`, () =>
      Effect.gen(function*() {
        const setting = yield* scene()
        const { listeners, pollers, queue } = setting
        const holder = yield* ignoreReservation(setting, part)
        yield* Effect.all([listeners.waits("later", part), pollers.waits("poller", part)])
        assert.deepStrictEqual(yield* queue, ["poller", "later"])
        yield* listeners.releaseGrant(holder)
        yield* pollers.release("poller", undefined, { part, unanswered: false })
        yield* inTime("the listener is woken", listeners.awaitTurn("later"))
        yield* takes(listeners, "later", part)
      }))
  }

  it.live("a waiter that crashes in the queue delays the listeners by one turn", () =>
    Effect.gen(function*() {
      const setting = yield* scene()
      const { after, listeners, pollers } = setting
      const holder = yield* ignoreReservation(setting)
      yield* Effect.all([
        pollers.waits("poller"),
        listeners.releaseGrant(holder),
        listeners.waits("later"),
        after(2000)
      ])
      yield* takes(listeners, "later")
    }))

  it.live("a write to the queue that arrives after its waiter has left adds no entry", () =>
    Effect.gen(function*() {
      const delayed: Array<Sent> = []
      const setting = yield* scene((text, send) =>
        text.includes("acquired_at < turn_until") && delayed.push(send) > 0 ? Effect.succeed([]) : send
      )
      const { pollers, queue } = setting
      yield* ignoreReservation(setting)
      yield* Effect.all([
        pollers.waits("poller"),
        pollers.release("poller"),
        Effect.orDie(Effect.suspend(() => delayed[0]!))
      ])
      assert.isEmpty(yield* queue)
    }))

  it.live("without listeners, a waiter that is overtaken after each cooldown stays out of the queue", () =>
    Effect.gen(function*() {
      const { after, pollers, queue } = yield* scene()
      for (const ownerId of ["a", "b", "c", "d"]) {
        const { handle } = yield* pollers.take(ownerId)
        yield* pollers.waits("poller")
        yield* Effect.andThen(pollers.release(ownerId, handle, { closedFor: "1 second" }), after(1000))
      }
      assert.isEmpty(yield* queue)
    }))

  it.live("the latest release leaves the lock to a queued waiter, and listens for its turn behind it", () =>
    Effect.gen(function*() {
      const old = yield* Effect.provide(startVersion(latest[1]), NodeServices.layer)
      const setting = yield* scene()
      const { after, listeners, pollers, queue, root } = setting
      const [server] = yield* root<{ port: number; database: string }>`
        SELECT inet_server_port() AS port, current_database() AS database`
      const url = `postgres://postgres@127.0.0.1:${server!.port}/${server!.database}?wakeUp=listen`
      const oldTries = Effect.map(
        old.send("verb", { url, key: "k", verb: "tryAcquire", ownerId: "old", willWait: true }),
        ({ said }) => said
      )
      // The release has the real clock, so the turn must not end by that.
      yield* after(3_600_000)
      const holder = yield* ignoreReservation(setting)
      yield* Effect.andThen(pollers.waits("poller"), listeners.releaseGrant(holder))
      assert.deepStrictEqual([yield* oldTries, yield* queue], ["Held", ["poller", "old"]])
      const grant = yield* pollers.take("poller")
      assert.strictEqual(yield* oldTries, "Held")
      yield* pollers.releaseGrant(grant)
      assert.strictEqual(yield* oldTries, "Acquired")
    }))
})
