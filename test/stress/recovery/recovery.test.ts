/**
 * On every backend with a server, a process frees what an outage has left behind. The leases outlast the tests' timeout,
 * so a lock that is only left to expire fails its test.
 */
import { assert, describe, it } from "@effect/vitest"
import { Effect, Fiber, Logger, Option } from "effect"
import { Lock, LockBackend, Permits } from "effect-lock"
import { patient } from "../../support/backends/storeLocks.ts"
import { outageKinds, twoProcesses, untilNothingIsPending } from "../../support/recovery.ts"
import { oncePerFile } from "../../support/servers/oncePerFile.ts"
import { networkServers } from "../../support/servers/relayedServers.ts"
import { azurite, dynalite, minio, mongodb, nats } from "../../support/servers/stores.ts"
import { sized } from "../../support/size.ts"
import { until } from "../../support/until.ts"

const servers = networkServers(sized({ whole: [dynalite, nats, minio, mongodb, azurite], sample: [dynalite, nats] }))
  .map((server) => ({ ...server, url: oncePerFile(server.url) }))

const options = { ttl: "5 minutes", operationTimeout: "2 seconds" } as const
const timeout = 240_000
const quiet = Effect.provide(Logger.layer([]))

const permitOf = (key: string, more?: { readonly wait: 0 }) => Permits.make(key, 1, { ...options, ...more })

for (const server of servers) {
  describe.skipIf(!server.isInstalled)(`recovery on ${server.name}`, { concurrent: true }, () => {
    for (const kind of outageKinds) {
      it.live(
        `${kind} at the release: a lock and a permit are freed, a cooldown begins, and a later holder stays`,
        () =>
          Effect.gen(function*() {
            const processes = yield* twoProcesses(yield* server.url, 0)
            const { beginOutage, endOutage, holdersOf, inOther, inOwn, untilReleased } = processes
            const { closes, parts } = (yield* inOwn(LockBackend)).capabilities
            const [plain, broken, rested, permits] = [
              `${kind}/plain`,
              `${kind}/broken`,
              `${kind}/rested`,
              `${kind}/permits`
            ]
            const leases = yield* inOwn(Effect.all([
              Lock.withLock(broken, options),
              Lock.withLock(plain, options),
              ...closes ? [Lock.withLock(rested, { ...options, restFor: "5 minutes" })] : [],
              ...parts ? [permitOf(permits).takeScoped(1)] : []
            ]))

            yield* beginOutage(kind)
            yield* Effect.forEach(leases, ({ release }) => release, { concurrency: "unbounded" })
            for (const { key, ownerId } of leases) assert.strictEqual((yield* holdersOf(key))[0]?.ownerId, ownerId)
            yield* inOther(Lock.break(broken, leases[0]!.ownerId, { now: true }))
            const later = yield* inOther(Lock.withLock(broken, patient))
            yield* endOutage

            assert.isEmpty(yield* untilReleased(plain))
            assert.isEmpty(yield* untilReleased(permits))
            assert.lengthOf(yield* untilReleased(rested), closes ? 1 : 0)
            yield* untilNothingIsPending(processes.own)
            assert.strictEqual((yield* holdersOf(broken))[0]?.ownerId, later.ownerId)
            yield* inOwn(Lock.guard(Effect.void, plain, patient))
          }).pipe(quiet),
        timeout
      )

      it.live(`${kind} at the attempt: the lock or permit that it has taken is freed`, () =>
        Effect.gen(function*() {
          // The distance leaves time to see the lock taken before the reply arrives.
          const { beginOutage, endOutage, holdersOf, inOwn, untilReleased } = yield* twoProcesses(
            yield* server.url,
            120
          )
          let tries = 0
          const loseReply = Effect.fnUntraced(function*(form: "lock" | "permit") {
            const key = `${kind}/attempt/${++tries}`
            yield* inOwn(Lock.guard(Effect.void, `${key}/warm-up`, patient))
            const attempt = yield* Effect.forkChild(Effect.result(inOwn(
              form === "lock"
                ? Lock.guard(Effect.void, key, { ...options, wait: 0 })
                : permitOf(key, { wait: 0 }).withPermits(1)(Effect.void)
            )))
            yield* until(
              "the attempt has arrived or ended",
              holdersOf(key),
              (holders) => holders.length > 0 || attempt.pollUnsafe() !== undefined,
              { pause: "5 millis" }
            )
            yield* beginOutage(kind)
            const result = yield* Fiber.join(attempt)
            const isStillHeld = (yield* holdersOf(key)).length > 0
            yield* endOutage
            return isStillHeld && result._tag === "Failure"
              ? Option.some({ key, error: result.failure })
              : Option.none()
          })

          const { parts } = (yield* inOwn(LockBackend)).capabilities
          for (const form of parts ? ["lock", "permit"] as const : ["lock"] as const) {
            // On a busy machine the outage may begin too late.
            const { error, key } = Option.getOrThrow(yield* Effect.repeat(loseReply(form), { until: Option.isSome }))
            assert.propertyVal(error, "outcome", "unknown")
            assert.notMatch(error.message, /nothing was sent|not sent/)
            if (error.message.includes("failed: TimedOut")) assert.include(error.message, "operationTimeout")
            assert.isEmpty(yield* untilReleased(key))
            yield* inOwn(Lock.guard(Effect.void, key, patient))
          }
        }).pipe(quiet), timeout)
    }
  })
}
