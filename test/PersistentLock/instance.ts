/** A backend instance that stands for one process, and whose requests a test can intercept. */
import { Deferred, Duration, Effect, Option, Result } from "effect"
import {
  Lock,
  LockBackend,
  LockBackendError,
  type LockError,
  type LockOptions,
  PersistentLock,
  Unreachable
} from "effect-lock"

type Write = "tryAcquire" | "renew" | "release"
type Request = Effect.Effect<unknown, LockBackendError>
type Hook = (send: Request) => Effect.Effect<unknown, LockError>

export const connectionReset = Effect.fail(
  new LockBackendError({ backend: "test", operation: "acquire", reason: new Unreachable({ detail: "reset" }) })
)

/** Locks last for hours, and attempts for minutes, so that a slow machine changes no result. */
export const instanceOf = Effect.fnUntraced(function*(inner: LockBackend["Service"], defaults?: LockOptions) {
  const hooks = new Map<Write, Hook>()
  const hooked = <R, A>(name: Write, send: (request: R) => Effect.Effect<A, LockBackendError>) => (request: R) =>
    Effect.suspend(() => {
      const hook = hooks.get(name)
      hooks.delete(name)
      const sent = Effect.suspend(() => send(request))
      return hook === undefined ? sent : hook(sent) as unknown as typeof sent
    })
  const backend = yield* LockBackend.make({
    ...inner,
    tryAcquire: hooked("tryAcquire", inner.tryAcquire),
    renew: hooked("renew", inner.renew),
    release: hooked("release", inner.release),
    defaults: { ...inner.defaults, ttl: "10 minutes", operationTimeout: "2 minutes", ...defaults }
  })
  const run = Effect.provideService(LockBackend, backend)
  const holder = (key: string) => Effect.map(run(Lock.inspect(key)), ([first]) => first)
  return {
    backend,
    run,
    holder,
    acquire: (key: string, owner: string, more?: Partial<PersistentLock.AcquireOptions>) =>
      run(PersistentLock.acquire(key, { owner, ttl: "2 hours", wait: 0, ...more })),
    extend: (key: string, owner: string, more?: Partial<PersistentLock.ExtendOptions>) =>
      run(PersistentLock.extend(key, { owner, ttl: "2 hours", ...more })),
    release: (key: string, owner: string, more?: Partial<PersistentLock.ReleaseOptions>) =>
      run(PersistentLock.release(key, { owner, ...more })),
    guard: (key: string, wait: LockOptions["wait"] = 0) => run(Lock.guard(Effect.void, key, { wait })),
    break: (key: string, now: boolean) =>
      Effect.flatMap(holder(key), (found) => run(Lock.break(key, found!.ownerId, { now }))),
    /** The rounded hours that the lock has left. */
    hours: (key: string) =>
      Effect.map(
        holder(key),
        (found) => found ? Math.round(Duration.toHours(Option.getOrThrow(found.remaining))) : "free"
      ),
    /** Replaces the next such request. */
    once: (name: Write, hook: Hook) => void hooks.set(name, hook),
    /** Returns an effect that sends the next such request again. */
    copyOfNext: (name: Write): Request => {
      let copy: Request
      hooks.set(name, (send) => copy = send)
      return Effect.suspend(() => copy)
    }
  }
})

export type Instance = Effect.Success<ReturnType<typeof instanceOf>>

/** The reason of an effect's error, the field of an invalid request, or `"ok"`. */
export const outcomeOf = <R>(self: Effect.Effect<unknown, LockError, R>) =>
  Effect.map(Effect.result(self), (result): string => {
    if (Result.isSuccess(result)) return "ok"
    const error = result.failure
    if (error._tag === "InvalidLockRequest") return `invalid ${error.field}`
    return error._tag === "LockBackendError" ? error.reason._tag : error.reason
  })

/** `pass` completes `reached`, and then waits for `open`. */
export const makeGate = () => {
  const [reached, opened] = [Deferred.makeUnsafe<void>(), Deferred.makeUnsafe<void>()]
  return {
    pass: Effect.andThen(Deferred.succeed(reached, undefined), Deferred.await(opened)),
    reached: Deferred.await(reached),
    open: Deferred.succeed(opened, undefined)
  }
}
