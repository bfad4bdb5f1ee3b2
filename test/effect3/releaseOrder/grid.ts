/** The grid's dimensions: how a program holds its lock, where its work runs, and how it ends. */
import type { Effect as Effect4, Layer as Layer4, Scope, Stream as Stream4 } from "effect"
import type { Lease, LockBackend, LockOptions } from "../../../src/index.ts"
import { onEffect4, type Package } from "./packages.ts"

export type Step<A = unknown> = Effect4.Effect<A, unknown, LockBackend | Scope.Scope>

/** The parts from which a holder builds its program. */
export interface Parts {
  /** Runs before the lock is acquired. */
  readonly before: Step
  /** Acquires the lock "k" into the current scope. */
  readonly acquire: Step
  /** For a guard, which acquires "k" itself: its options, and the step that tells the work to begin. */
  readonly options: LockOptions
  readonly announce: Step
  /** Waits until the lock is held, and runs the work. */
  readonly body: Step
}

export type Holder = (parts: Parts) => Step

export const holdersOf = (version: Package) => {
  const { Deferred, Effect, fork, Layer, Lock, RcMap, scopedLayer, scopedStream, Stream } = version
  const { andThen: then, flatMap, never, scoped } = Effect
  type Service = Layer4.Layer<never, unknown, LockBackend>
  type Source = Stream4.Stream<number, unknown, LockBackend>

  const inOrder: Holder = ({ acquire, before, body }) => Effect.all([before, acquire, body])
  const guarded =
    (guard: (work: Step, options: LockOptions) => Step): Holder => ({ announce, before, body, options }) =>
      scoped(then(before, guard(then(announce, scoped(body)), options)))
  const watched = (hold: (acquire: Step, work: Step) => Step): Holder => ({ acquire, before, body }) =>
    Lock.stopOnLoss(scoped(then(before, hold(acquire, scoped(body)))))
  const withWorker = (layerOf: (acquire: Step, forkWorker: Step) => Service): Holder =>
    watched((acquire, work) =>
      flatMap(Deferred.make<unknown, unknown>(), (end) => {
        const worker = flatMap(Effect.exit(work), (exit) => Deferred.done(end, exit))
        return Effect.provide(Deferred.await(end), layerOf(acquire, Effect.forkScoped(worker)))
      })
    )
  const withStream = (
    consume: (source: Source, work: () => Step) => Stream4.Stream<unknown, unknown, LockBackend | Scope.Scope>
  ): Holder =>
    watched((acquire, work) => {
      const source = scopedStream(Effect.as(acquire, Stream.concat(Stream.make(1), Stream.never)))
      return Stream.runHead(consume(source, () => work))
    })

  return {
    guards: {
      "Lock.scoped": (parts) => Lock.scoped(inOrder(parts)),
      "Lock.guard": guarded((work, options) => Lock.guard(work, "k", options)),
      "Lock.guardAll": guarded((work, options) => Lock.guardAll(work, ["j", "k"], options))
    },
    /** Under `Lock.stopOnLoss`, with the work inside the lock's scope. */
    enclosing: {
      "Effect.scoped": (parts) => Lock.stopOnLoss(scoped(inOrder(parts))),
      "a layer": watched((acquire, work) => Effect.provide(work, scopedLayer(acquire))),
      "a merged layer": watched((acquire, work) =>
        Effect.provide(work, Layer.merge(scopedLayer(acquire), Layer.empty))
      ),
      "a layer that forks its worker": withWorker((acquire, worker) => scopedLayer(then(acquire, worker))),
      "a layer provided to its worker": withWorker((acquire, worker) =>
        Layer.provide(scopedLayer(worker), scopedLayer(acquire))
      ),
      "a layer provided to its worker, and merged": withWorker((acquire, worker) => {
        const lock = scopedLayer(acquire)
        return Layer.merge(lock, Layer.provide(scopedLayer(worker), lock))
      }),
      "a stream": withStream((source, work) => Stream.mapEffect(source, work)),
      "a concurrent stream": withStream((source, work) => Stream.mapEffect(source, work, { concurrency: 2 })),
      "an RcMap": watched((acquire, work) =>
        flatMap(RcMap.make({ lookup: () => acquire }), (map) => scoped(then(RcMap.get(map, "k"), work)))
      )
    },
    /** Under `Lock.stopOnLoss`, with the work outside the lock's scope. */
    adjacent: {
      "a layer merged with its worker": withWorker((acquire, worker) =>
        Layer.merge(scopedLayer(acquire), scopedLayer(worker))
      ),
      "a merged stream": withStream((source, work) => Stream.mapEffect(Stream.merge(source, Stream.never), work)),
      "a forked sibling": watched((acquire, work) => then(fork(scoped(then(acquire, never))), work)),
      "a racing sibling": watched((acquire, work) => Effect.raceFirst(scoped(then(acquire, never)), work))
    },
    outer: { "a scope outside Lock.stopOnLoss": (parts) => scoped(Lock.stopOnLoss(inOrder(parts))) },
    unwatched: { "Effect.scoped alone": (parts) => scoped(inOrder(parts)) }
  } satisfies Record<string, Record<string, Holder>>
}

/** Forms of the work. Each begins once the lock is held, and ends with a slow clean-up. */
export interface Work {
  readonly brief: Step
  /** Lasts for `workMillis`, as `promise` does. */
  readonly finite: Step
  readonly promise: Step
  readonly endless: Step
  readonly lease: Step<Lease>
}

/** `before` runs before the lock is acquired, and `body` while it is held. */
export type Place = (work: Work) => { readonly before?: Step; readonly body: Step }

export const workMillis = 3000

export const placesOf = (version: Package) => {
  const { Effect, Fiber, FiberMap, FiberSet, fork, forkDaemon, Lock, Stream } = version
  const { flatMap } = Effect
  const idle = Effect.sleep(workMillis)
  const inBackground = (start: Step) => ({ body: Effect.andThen(start, idle) })
  const underLease: Record<string, Place> = {
    "lease.guard": ({ endless, lease }) => inBackground(flatMap(lease, ({ guard }) => forkDaemon(guard(endless)))),
    "Lock.guardStream": ({ endless, lease }) =>
      inBackground(
        flatMap(lease, (held) => forkDaemon(Stream.runDrain(Lock.guardStream(Stream.fromEffect(endless), held))))
      )
  }

  return {
    awaited: {
      "inline": ({ finite }) => ({ body: finite }),
      "Effect.all": ({ finite }) => ({ body: Effect.all([finite, Effect.sleep(10)], { concurrency: 2 }) }),
      "a timeout": ({ endless }) => ({ body: Effect.timeoutOption(endless, workMillis) }),
      "Lock.tryPromise": ({ promise }) => ({ body: promise }),
      "uninterruptible": ({ finite }) => ({ body: Effect.uninterruptible(finite) })
    },
    raced: { "a race": ({ endless }) => ({ body: Effect.race(endless, idle) }) },
    inScope: {
      "a finalizer": ({ brief }) => inBackground(Effect.addFinalizer(() => Effect.orDie(brief))),
      "forkScoped": ({ endless }) => inBackground(Effect.forkScoped(endless)),
      "a FiberSet": ({ endless }) => inBackground(flatMap(FiberSet.make(), (set) => FiberSet.run(set, endless))),
      "a FiberMap": ({ endless }) => inBackground(flatMap(FiberMap.make(), (map) => FiberMap.run(map, 1, endless)))
    },
    children: {
      "forkChild": ({ endless }) => inBackground(fork(endless)),
      "a joined forkChild": ({ finite }) => ({ body: flatMap(fork(finite), Fiber.join) })
    },
    olderChild: { "an older forkChild": ({ endless }) => ({ before: fork(endless), body: idle }) },
    olderInScope: {
      "an older forkScoped": ({ endless }) => ({ before: Effect.forkScoped(endless), body: idle }),
      "an older FiberSet": ({ endless }) => ({
        before: flatMap(FiberSet.make(), (set) => FiberSet.run(set, endless)),
        body: idle
      })
    },
    underLease: version === onEffect4 ? underLease : {}
  } satisfies Record<string, Record<string, Place>>
}

export type Ending =
  | "success"
  | "failure"
  | "interruption"
  | "maxHold"
  | "break"
  | "closed backend"
  | "another lock's loss"

/** The endings that lose the lock "k". Effect 3 has no break, and its plain scopes keep a closing backend open. */
export const lossesOf = (version: Package): ReadonlyArray<Ending> =>
  version === onEffect4 ? ["maxHold", "break", "closed backend"] : ["maxHold"]
