/**
 * Compares the status with the holders and waiters that the test has started: in one process of this version, and in
 * one of each released version that has permits.
 */
import { NodeServices } from "@effect/platform-node"
import { assert, describe, it } from "@effect/vitest"
import { Effect, Fiber, Option, Schedule } from "effect"
import { Lock, Permits, type Status } from "effect-lock"
import { connect } from "../support/connect.ts"
import { latest, present, startVersion } from "../support/released/versions.ts"
import { isInstalled } from "../support/servers/ServerProcess.ts"
import { nats } from "../support/servers/stores.ts"
import { urls } from "../support/servers/urls.ts"
import { until } from "../support/until.ts"

const [oldVersion, folder] = latest

const testbeds = [
  ...urls.filter(({ scheme }) => scheme === "redis" || scheme === "postgres"),
  { scheme: "nats", isInstalled: isInstalled(nats.program), url: Effect.map(nats.start, ({ port }) => nats.url(port)) }
]

const key = "exports"
const times = { ttl: 3_600_000, wait: 3_600_000 }
const of = (permits: number) => ({ permits, limit: 5 })

/** The first status for which `matches` holds. */
const statusWhen = (matches: (status: Status.Status) => boolean) =>
  until(
    "the expected status",
    Effect.retry(Permits.status(key), { schedule: Schedule.spaced(200), times: 100 }),
    matches,
    { pause: "50 millis" }
  )

const known = ({ reservation, waiters }: Status.Status) => [
  ...Option.getOrElse(waiters, () => []),
  ...Option.toArray(reservation)
]

const wanting = (status: Status.Status, permits: number) =>
  known(status).find(({ part }) => Option.getOrUndefined(part)?.permits === permits)

describe(`the status of a lock shared with ${oldVersion}`, () => {
  for (const { isInstalled, scheme, url: start } of testbeds) {
    it.live.skipIf(!isInstalled)(
      `on ${scheme}, the status shows the holders and waiters of both versions`,
      () =>
        Effect.gen(function*() {
          const url = yield* start
          const [old, fresh] = yield* Effect.all([startVersion(folder), startVersion(present)], { concurrency: 2 })
          const hasQueue = scheme !== "nats"
          // Another URL makes another layer, with a separate queue entry.
          const [holds, waits] = [{ url, key }, { url: `${url}${url.includes("?") ? "&" : "?"}ttl=61s`, key }]
          const layer = yield* connect(url)
          yield* Effect.gen(function*() {
            const holders = [
              { ...yield* old.send("take", { ...holds, ...times, part: of(2) }), part: of(2) },
              { ...yield* fresh.send("take", { ...holds, ...times, part: of(1) }), part: of(1) }
            ]
            const quiet = yield* statusWhen(() => true)
            assert.sameDeepMembers(
              quiet.holders.map(({ ownerId, part }) => [ownerId, part]),
              holders.map(({ ownerId, part }) => [ownerId, part])
            )
            assert.deepStrictEqual([quiet.permits, quiet.limit, quiet.readers], [3, 5, 0].map(Option.some))
            assert.deepStrictEqual(quiet.waiting, hasQueue ? Option.some(0) : Option.none())

            const requestedAt = Date.now()
            const three = yield* Effect.forkScoped(fresh.send("take", { ...waits, ...times, part: of(3) }))
            const first = wanting(yield* statusWhen((status) => wanting(status, 3) !== undefined), 3)!
            assert.isAtLeast(Option.getOrThrow(first.since).epochMilliseconds, requestedAt - 1)
            assert.isAtMost(Option.getOrThrow(first.since).epochMilliseconds, Date.now())

            const four = yield* Effect.forkScoped(old.send("take", { ...waits, ...times, part: of(4) }))
            const here = yield* Effect.forkScoped(
              Effect.replicateEffect(Lock.guard(Effect.never, key, { outageBudget: times.wait }), 3, {
                concurrency: 3
              })
            )
            const crowd = yield* statusWhen((status) =>
              known(status).length === (hasQueue ? 3 : 1) && status.waitingHere + (wanting(status, 1) ? 1 : 0) >= 3
            )
            // On a slow machine the reservation may have passed to a caller of this process.
            assert.strictEqual(crowd.waitingHere, wanting(crowd, 1) === undefined ? 3 : 2)
            assert.deepStrictEqual(crowd.waiting, hasQueue ? Option.some(3) : Option.none())
            assert.strictEqual(Option.isSome(crowd.waiters), hasQueue)
            const ofOld = known(crowd).find((waiter) => waiter !== wanting(crowd, 3) && waiter !== wanting(crowd, 1))
            if (hasQueue) {
              assert.deepStrictEqual(ofOld!.part, Option.some(of(4)))
              assert.deepStrictEqual([ofOld!.since, ofOld!.metadata].map(({ _tag }) => _tag === "Some"), [
                true,
                scheme === "redis"
              ])
            }
            yield* Fiber.interrupt(here)

            yield* old.send("break", { ...holds, ownerId: holders[1]!.ownerId, now: false })
            const { holders: after } = yield* statusWhen(() => true)
            assert.deepStrictEqual(after.flatMap(({ draining, ownerId }) => draining ? [ownerId] : []), [
              holders[1]!.ownerId
            ])

            // Each version hands the lock to the other's waiter. These must be the waiters that the status named.
            yield* Effect.andThen(fresh.send("give", holds), old.send("give", holds))
            const served = yield* Effect.all([
              Effect.tap(Fiber.join(three), fresh.send("give", waits)),
              Effect.tap(Fiber.join(four), old.send("give", waits))
            ], { concurrency: 2 })
            assert.strictEqual(served[0].ownerId, first.ownerId)
            if (hasQueue) assert.strictEqual(served[1].ownerId, ofOld!.ownerId)
            yield* statusWhen((status) => status.holders.length + known(status).length + status.waitingHere === 0)
          }).pipe(Effect.provideContext(layer))
        }).pipe(Effect.provide(NodeServices.layer))
    )
  }
})
