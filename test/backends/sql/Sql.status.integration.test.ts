/** The status on SQL, with a database's clock that the test moves. */
import { assert, describe, it } from "@effect/vitest"
import { Effect, Option } from "effect"
import { Lock, LockBackend, Status } from "effect-lock"
import { entryLifetimeSeconds, ownerIn, parseQueue } from "../../../src/backends/sql/postgres/queueEntries.ts"
import { isPart } from "../../../src/internal/common/contract/parts.ts"
import {
  budget,
  databases,
  hours,
  intercepting,
  of,
  type partsOf,
  partsOn,
  setUp,
  withFrozenClock
} from "./parts/parts.ts"

const [sqlite, postgres] = databases()
const defaults = { ttl: hours(1), operationTimeout: budget }

const statusOn = ({ backend }: { readonly backend: LockBackend["Service"] }) =>
  Effect.provideService(Lock.status("k"), LockBackend, backend)

const listens = Effect.fnUntraced(function*({ backend, queue, release, tryAcquire }: ReturnType<typeof partsOf>) {
  const at = { key: "other", budget }
  yield* Effect.andThen(tryAcquire("holder", at), queue("waiter", at))
  const { waiting } = yield* backend.status!(at)
  yield* Effect.andThen(release("waiter", undefined, at), release("holder", undefined, at))
  return waiting === 1
})

const scene = Effect.fnUntraced(function*(database: NonNullable<typeof postgres>, wakeUp: "listen" | "poll") {
  const { open, root } = yield* setUp(database)
  const clock = { now: 1_800_000_000_000 }
  const sent: Array<string> = []
  const client = intercepting(withFrozenClock(yield* open, clock), (text, send) => {
    if (!text.startsWith("SELECT pg_notify")) sent.push(text)
    return send
  })
  // A layer whose LISTEN began too slowly polls for a minute.
  const locks = yield* Effect.repeat(partsOn(client, { wakeUp, defaults }), {
    until: (locks) => wakeUp === "poll" ? Effect.succeed(true) : listens(locks)
  })
  return { client, clock, statusLine: Effect.map(statusOn(locks), Status.format), locks, root, sent }
})

for (const database of [sqlite!, postgres!]) {
  it.live.skipIf(!database.isThere)(
    `on ${database.name}, a waiter that polls shows as a reservation until that lapses, never as a queue`,
    () =>
      Effect.gen(function*() {
        const unknown = "the backend does not know how many processes wait"
        const { clock, statusLine, locks } = yield* scene(database, "poll")
        yield* locks.take("holder", of(2, 3))
        for (let n = 0; n < 4; n++) {
          yield* locks.waits("waiter", of(2, 3))
          clock.now += 2000
        }
        assert.strictEqual(
          yield* statusLine,
          `2 of 3 permits held; 2 of 3 permits reserved for a waiter that has waited 8s; ${unknown}`
        )
        assert.isTrue(Option.isNone((yield* statusOn(locks)).waiters))
        clock.now += 3000
        assert.strictEqual(yield* statusLine, `2 of 3 permits held; ${unknown}`)
        clock.now += 3_600_000
        assert.strictEqual(yield* statusLine, "free")
      })
  )
}

describe.skipIf(!postgres!.isThere)("PostgreSQL's queue", () => {
  for (const [name, part] of [["a lock", undefined], ["permits", of(2, 2)]] as const) {
    it.live(`the status shows the waiters for ${name} that keep trying, which costs them no extra statement`, () =>
      Effect.gen(function*() {
        const { client, clock, statusLine, locks, root, sent } = yield* scene(postgres!, "listen")
        const held = part === undefined ? "held" : "2 of 2 permits held"
        yield* locks.take("holder", part)
        for (const ownerId of ["dies", "lives"]) {
          yield* locks.waits(ownerId, part)
          clock.now += 1000
        }
        assert.strictEqual(yield* statusLine, `${held}; 2 processes wait, the longest for 2s`)
        const version = Effect.map(
          root<{ xmin: string }>`SELECT xmin::text FROM effect_lock WHERE name = 'k'`,
          ([row]) => row!.xmin
        )
        const versions = new Set([yield* version])
        sent.length = 0
        for (let second = 0; second < 2 * entryLifetimeSeconds; second++) {
          yield* locks.waits("lives", part)
          versions.add(yield* version)
          clock.now += 1000
        }
        assert.lengthOf(sent, 2 * entryLifetimeSeconds)
        assert.strictEqual(versions.size - 1, 6, "one write in five seconds")
        const before = yield* version
        assert.strictEqual(yield* statusLine, `${held}; 1 process waits, so far for 31s`)
        assert.strictEqual(yield* version, before)
        // An operator's layer need not listen.
        const [waiter] = Option.getOrThrow((yield* statusOn(yield* partsOn(client, { defaults }))).waiters)
        assert.deepStrictEqual([waiter!.ownerId, waiter!.part], ["lives", Option.some(part ?? of(1, 1))])
        yield* locks.waits("dies", part)
        assert.strictEqual(yield* statusLine, `${held}; 2 processes wait, the longest for 32s`)
      }))
  }

  it.live("the status shows an earlier version's waiters until they leave a free lock untaken, and reads only part of a long queue", () =>
    Effect.gen(function*() {
      const { clock, statusLine, locks, root } = yield* scene(postgres!, "listen")
      const holder = yield* locks.take("holder")
      yield* root`UPDATE effect_lock SET queue = repeat('|0123456789abcdef0123456789abcdef|', 40000)`
      assert.strictEqual(yield* statusLine, "held; at least 100 processes wait")
      yield* root`UPDATE effect_lock SET queue = '|a||b|'`
      yield* locks.releaseGrant(holder)
      assert.strictEqual(yield* statusLine, "free; 2 processes wait")
      clock.now += 2000
      assert.strictEqual(yield* statusLine, "free")
    }))
})

it("parseQueue returns only valid owners and parts, even from a damaged queue", () => {
  const queue = "|old||new%-01800000015-1800000000000-2-3|"
  assert.deepStrictEqual(parseQueue(queue), [
    { owner: "old" },
    { owner: "new", until: 1_800_000_015_000, since: 1_800_000_000_000, part: of(2, 3) }
  ])
  for (let at = 0; at < queue.length; at++) {
    for (const put of ["", "|", "-", "%-", "0", "9".repeat(20), "\n"]) {
      for (const { owner, part } of parseQueue(queue.slice(0, at) + put + queue.slice(at + 1))) {
        assert.isTrue(ownerIn(owner) === owner && (part === undefined || isPart(part)), `${put} at ${at}`)
      }
    }
  }
})
