/** The memory backend behind a driver with a pool, and a server that is some way off. Time is virtual. */
import { Clock, Effect, Exit, Logger, Option, Semaphore } from "effect"
import type { LockBackendError } from "effect-lock"
import { backend, type Service } from "./stubBackend.ts"

export interface Driver {
  /** The size of its pool; without one it sends everything at once. */
  readonly connections?: number | undefined
  /** Its advice about overload. */
  readonly moreConnections?: string | undefined
  /** How many operations the server works on at once, if that is fewer. */
  readonly workers?: number | undefined
  /** Milliseconds. */
  readonly roundTrip?: number | undefined
  /** Whether the backend notifies waiters of a release. By default it does. */
  readonly wakesUp?: boolean
}

export type Operation = "acquire" | "renew" | "release" | "inspect"

/** `link` can be changed while the test runs. `hangs` selects operations that get no answer, and keep no connection. */
export const pooled = (
  { connections, moreConnections, roundTrip = 20, wakesUp = true, workers = connections }: Driver,
  of?: Service
) =>
  Effect.gen(function*() {
    const pool = Semaphore.makeUnsafe(workers ?? Number.MAX_SAFE_INTEGER)
    const link = { roundTrip, hangs: (_operation: Operation, _key: string) => false, inDriver: 0, maxInDriver: 0 }
    const carry = <A>(operation: Operation, key: string, serve: () => Effect.Effect<A, LockBackendError>) =>
      Effect.suspend(() => {
        if (link.hangs(operation, key)) return Effect.never
        const half = Effect.sleep(link.roundTrip / 2)
        return Effect.acquireUseRelease(
          Effect.sync(() => link.maxInDriver = Math.max(link.maxInDriver, ++link.inDriver)),
          () => pool.withPermit(Effect.tap(Effect.andThen(half, Effect.suspend(serve)), half)),
          () => Effect.sync(() => link.inDriver--)
        )
      })
    const made = yield* backend((own) => {
      const real = of ?? own
      return {
        ...real,
        connections,
        moreConnections,
        awaitTurn: wakesUp ? real.awaitTurn : undefined,
        tryAcquire: (request) => carry("acquire", request.key, () => real.tryAcquire(request)),
        renew: (request) => carry("renew", request.key, () => real.renew(request)),
        release: (request) => carry("release", request.key, () => real.release(request)),
        inspect: (request) => carry("inspect", request.key, () => real.inspect(request)),
        status: real.status && ((request) => carry("inspect", request.key, () => real.status!(request)))
      }
    })
    return { ...made, link }
  })

/** The lines that are logged under `layer`. */
export const log = () => {
  const lines: Array<string> = []
  return { lines, logged: Effect.provide(Logger.layer([Logger.make(({ message }) => lines.push(String(message)))])) }
}

/** The error of an effect, if it has one, and how many milliseconds it took. */
export const timed = <A, E, R>(self: Effect.Effect<A, E, R>) =>
  Effect.gen(function*() {
    const since = yield* Clock.currentTimeMillis
    const exit = yield* Effect.exit(self)
    return {
      exit,
      error: Option.getOrUndefined(Exit.findErrorOption(exit)),
      took: (yield* Clock.currentTimeMillis) - since
    }
  })

export const many = <A, E, R>(count: number, each: (index: number) => Effect.Effect<A, E, R>) =>
  Effect.forEach(Array.from({ length: count }, (_, index) => index), each, { concurrency: "unbounded" })
