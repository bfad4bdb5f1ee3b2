/** What the failover tests of NATS and MongoDB share. */
import { assert } from "@effect/vitest"
import { Effect, Exit, Fiber, Logger, Schedule, Scope } from "effect"
import { LockBackend, type LockOptions, withLock } from "effect-lock"
import * as Nats from "effect-lock/layers/Nats"
import { type Made, tried } from "../../../support/backends/storeLocks.ts"
import { immediately } from "../../../support/immediately.ts"
import { freePort } from "../../../support/servers/ServerProcess.ts"
import * as Stores from "../../../support/servers/stores.ts"
import { until } from "../../../support/until.ts"
import { untilItSucceeds, whileElecting } from "./serverTests.ts"

const { secret, user } = Stores

const again = Schedule.spaced(200)

export const answered = (locks: LockBackend["Service"], key = "probe") =>
  until(
    "the store answers",
    tried(Effect.succeed(locks), key),
    (outcome) => !/Unreachable|TimedOut|Throttled|have worked/.test(outcome),
    whileElecting
  )

/** After `fault` the holder can renew, and the waiter still waits. It gets the lock at the release. */
export const survives = Effect.fnUntraced(
  function*(
    made: Made,
    fault: (
      holder: LockBackend["Service"],
      waiter: LockBackend["Service"]
    ) => Effect.Effect<unknown, never, Scope.Scope>,
    options: LockOptions = { ttl: "5 minutes" }
  ) {
    const [holder, waiter, held] = [yield* made, yield* made, yield* Scope.fork(yield* Effect.scope)]
    for (const locks of [holder, waiter]) assert.strictEqual(yield* answered(locks), "granted")
    const lease = yield* withLock("k", options).pipe(Effect.provideService(LockBackend, holder), Scope.provide(held))
    const waiting = yield* withLock("k", { ...options, outageBudget: "5 minutes" }).pipe(
      Effect.provideService(LockBackend, waiter),
      Effect.forkChild(immediately)
    )
    yield* fault(holder, waiter)
    yield* Effect.retry(lease.renew, { schedule: again, while: ({ _tag }) => _tag === "LockBackendError" })
    assert.match(yield* answered(waiter, "other"), /^granted/)
    assert.isUndefined(waiting.pollUnsafe())
    yield* Scope.close(held, Exit.void)
    yield* (yield* Fiber.join(waiting)).check
  },
  Effect.scoped,
  Effect.provide(Logger.layer([]))
)

/** Tries a lock until the error matches. */
export const failsWith = (locks: LockBackend["Service"], words: RegExp) =>
  until(`an error matches ${words}`, tried(Effect.succeed(locks), "probe", 3000), (it) => words.test(it), whileElecting)

export const allFailWith = (backends: ReadonlyArray<LockBackend["Service"]>, words: RegExp) =>
  Effect.forEach(backends, (locks) => failsWith(locks, words), { concurrency: "unbounded" })

const login = { user, pass: secret }
export const at = ({ port }: { readonly port: number }) => `127.0.0.1:${port}`
export const on = (servers: string | Array<string>, more: object = {}, bucket = "locks") =>
  Nats.make({ bucket, options: { servers, ...login, ...more } })

/** A server with the bucket, and two that forward requests to it. Several replicas would need a newer NATS. */
export const cluster = Effect.fnUntraced(function*(settings: object = {}, tls?: object) {
  const ports = yield* Effect.replicateEffect(freePort, 3)
  const routes = ports.map((port) => `nats://127.0.0.1:${port}`)
  const servers = yield* Effect.forEach(ports, (port, index) =>
    Stores.natsServer({
      server_name: `s${index}`,
      cluster: { name: "c", listen: at({ port }), routes },
      ...settings
    }), { concurrency: 3 })
  const keeper =
    servers[Number((yield* untilItSucceeds(() => Stores.natsBucket(servers[0]!.port, "locks", 1, tls)))![1])]!
  const [first, second] = servers.filter((server) => server !== keeper)
  return { first: first!, keeper, second: second! }
})
