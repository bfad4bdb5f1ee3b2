/**
 * Locks in a cluster of three, of which one member dies or is stopped while a lease is held.
 */
import { assert, describe, it } from "@effect/vitest"
import { Effect, Exit, Fiber, Logger, Scope } from "effect"
import { LockBackend, withLock } from "effect-lock"
import { afterAll } from "vitest"
import { answer, backend, type Intercept, keysUnder, sendToEtcd } from "../../support/backends/etcdLocks.ts"
import { holderOf } from "../../support/backends/operations.ts"
import { immediately } from "../../support/immediately.ts"
import { etcdCluster, type EtcdServer } from "../../support/servers/EtcdServer.ts"
import { isInstalled } from "../../support/servers/ServerProcess.ts"
import { sized } from "../../support/size.ts"
import { until } from "../../support/until.ts"

const installed = isInstalled("etcd")
const scope = Scope.makeUnsafe()
afterAll(() => Effect.runPromise(Scope.close(scope, Exit.void)))
const members: ReadonlyArray<EtcdServer> = installed
  ? await Effect.runPromise(Scope.provide(etcdCluster(), scope))
  : []

const isLeader = ({ url }: EtcdServer): Effect.Effect<boolean> =>
  Effect.map(
    Effect.timeoutOption(sendToEtcd(url, "maintenance/status", {}), 500),
    (status) => status._tag === "Some" && status.value.leader === status.value.header.member_id
  ).pipe(Effect.catchDefect(() => Effect.succeed(false)))

/** The leader first. */
const byRole: Effect.Effect<ReadonlyArray<EtcdServer>> = Effect.gen(function*() {
  const leader = yield* until("a leader", Effect.findFirst(members, isLeader), (leader) => leader._tag === "Some")
  return leader._tag === "Some" ? [leader.value, ...members.filter((each) => each !== leader.value)] : []
})

const allHealthy = until(
  "three healthy members",
  Effect.forEach(
    members,
    ({ url }) =>
      Effect.promise(() =>
        fetch(`${url}/health`, { signal: AbortSignal.timeout(1000) }).then(
          async (response) => (await response.text()).includes("true"),
          () => false
        )
      )
  ),
  (healthy) => healthy.every((well) => well)
)

// The lease outlasts an election on any machine. `gateway.test.ts` checks how soon a request moves on.
const options = { ttl: "10 minutes", renewEvery: 200, operationTimeout: "1 minute" } as const

const faults: ReadonlyArray<
  readonly [
    name: string,
    injectFault: (member: EtcdServer) => Effect.Effect<void>,
    recover: (member: EtcdServer) => Effect.Effect<void>
  ]
> = [
  ["killed", ({ kill }) => kill, ({ start }) => start],
  ["stopped", ({ signal }) => signal("SIGSTOP"), ({ signal }) => signal("SIGCONT")]
]

describe.skipIf(!installed)("a cluster of etcd", () => {
  for (const [what, injectFault, recover] of faults) {
    // A follower that was killed is just a connection that is refused.
    for (const role of what === "killed" ? ["leader"] : sized({ whole: ["leader", "follower"], sample: ["leader"] })) {
      it.live(`a holder keeps its lease while its member, a ${role}, is ${what}, and the waiter gets the lock next`, () =>
        Effect.gen(function*() {
          const [leader, follower, other] = yield* byRole
          assert(leader !== undefined && follower !== undefined && other !== undefined)
          const victim = role === "leader" ? leader : follower
          // The member that fails comes first, so the holder uses it.
          const endpoints = [victim, ...members.filter((each) => each !== victim)].map(({ url }) => url)
          let renewals = 0
          // A renewal reads the key after its keep-alive has succeeded.
          const counting: Intercept = (path, _body, send) =>
            Effect.tap(
              send,
              ({ status }) => Effect.sync(() => renewals += Number(path === "kv/range" && status === 200))
            )
          const holder = yield* backend({ endpoints, namespace: `${what}-${role}` }, counting)
          const next = yield* backend({ endpoints: [...endpoints].reverse(), namespace: `${what}-${role}` })
          const released = yield* Scope.make()
          const lease = yield* withLock("k", options).pipe(
            Effect.provideService(LockBackend, holder.backend),
            Scope.provide(released)
          )
          const waiter = yield* Effect.forkChild(
            withLock("k", { ...options, outageBudget: "5 minutes" }).pipe(
              Effect.provideService(LockBackend, next.backend)
            ),
            immediately
          )
          yield* injectFault(victim)
          yield* Effect.gen(function*() {
            const before = renewals
            const renewed = Effect.map(Effect.orDie(lease.check), () => renewals - before)
            yield* until("five renewals without the member", renewed, (count) => count >= 5)
            assert.strictEqual((yield* holder.inspect())[0]?.ownerId, lease.ownerId)
            assert.strictEqual(waiter.pollUnsafe(), undefined)
            yield* Scope.close(released, Exit.void)
            const nextLease = yield* Fiber.join(waiter)
            assert.isTrue(nextLease.fencingToken._tag === "Some" && lease.fencingToken._tag === "Some")
            yield* nextLease.guard(Effect.void)
          }).pipe(Effect.ensuring(recover(victim)))
          yield* allHealthy
        }).pipe(Effect.provide(Logger.layer([]))))
    }
  }

  it.live("a renewal does not trust the keep-alive of a stopped leader that resumes after it was replaced", () =>
    Effect.gen(function*() {
      const [leader, follower, other] = yield* byRole
      assert(leader !== undefined && follower !== undefined && other !== undefined)
      let stale: Effect.Effect<string> | undefined
      const endpoints = [follower.url, other.url]
      const holder = yield* backend({ endpoints, namespace: "stale" }, (path, _body, send) => {
        if (path !== "lease/keepalive" || stale === undefined) return send
        const answered = stale
        stale = undefined
        return Effect.map(answered, (text) => answer(text))
      })
      const { handle } = yield* holder.acquire("a", { ttl: 600_000 })
      const [key] = yield* keysUnder(follower.url, "effect-lock/stale/locks/")
      yield* leader.signal("SIGSTOP")
      const keepAlive = fetch(`${leader.url}/v3/lease/keepalive`, {
        method: "POST",
        body: JSON.stringify({ ID: key?.lease })
      })
        .then((response) => response.text(), (error) => JSON.stringify({ code: 14, message: String(error) }))
      yield* Effect.gen(function*() {
        yield* until("a new leader", Effect.findFirst([follower, other], isLeader), ({ _tag }) => _tag === "Some")
        const remaining = Effect.map(
          sendToEtcd(follower.url, "lease/timetolive", { ID: key?.lease }),
          ({ TTL }) => Number(TTL)
        )
        // From here on, only a keep-alive at the new leader can lift the remaining time above the bound below.
        yield* until("an aged lease", remaining, (seconds) => seconds <= 596)
        const sentAt = performance.now()
        stale = Effect.andThen(leader.signal("SIGCONT"), Effect.promise(() => keepAlive))
        const renewal = yield* holder.renew("a", handle, { ttl: 600_000 })
        assert.strictEqual(renewal._tag, "Renewed")
        assert.isUndefined(stale, "no keep-alive was sent")
        assert.isAbove(yield* remaining, 598 - (performance.now() - sentAt) / 1000)
      }).pipe(Effect.ensuring(leader.signal("SIGCONT")))
      yield* allHealthy
      yield* holder.release("a", handle)
    }))

  it.live("operations fail with a retryable error without a majority, and work again when it is back", () =>
    Effect.gen(function*() {
      const [leader, follower, other] = yield* byRole
      assert(leader !== undefined && follower !== undefined && other !== undefined)
      const endpoints = members.map(({ url }) => url)
      const a = yield* backend({ endpoints, namespace: "minority" })
      const b = yield* backend({ endpoints, namespace: "minority" })
      const { handle } = yield* a.acquire("a", { ttl: 600_000 })
      const brief = { budget: 1500 }
      yield* follower.kill
      yield* other.signal("SIGSTOP")
      yield* Effect.gen(function*() {
        for (const refused of [b.tryAcquire("b", brief), a.renew("a", handle, brief)]) {
          const error = yield* Effect.flip(refused as Effect.Effect<unknown, { readonly isRetryable: boolean }>)
          assert.isTrue(error.isRetryable)
        }
      }).pipe(Effect.ensuring(Effect.andThen(other.signal("SIGCONT"), follower.start)))
      yield* allHealthy
      assert.strictEqual(holderOf(yield* b.tryAcquire("c")), "a")
      assert.strictEqual((yield* a.renew("a", handle))._tag, "Renewed")
      yield* b.release("b", undefined, { unanswered: true })
      yield* a.release("a", handle)
    }))
})
