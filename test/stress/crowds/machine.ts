/** A machine: the layer of a URL with its own connections. */
import { Cause, Context, Effect, Exit, Layer, Logger, Option, type Scope } from "effect"
import { Lock, LockBackend } from "effect-lock"
import * as FromUrl from "effect-lock/fromUrl"
import type { Socket } from "node:net"
import { relay } from "../../support/servers/relay.ts"
import { withWatchedLock } from "../../support/watchedLock.ts"
import type { Calls, HeldLock, Setup } from "./counts.ts"

type Backend = LockBackend["Service"]

/** Runs an effect on a machine. */
export type Machine = <A, E, R>(self: Effect.Effect<A, E, R>) => Effect.Effect<A, E, Exclude<R, LockBackend>>

/** Wraps each attempt of a machine, between the core and the backend. */
export type Watch = (attempt: ReturnType<Backend["tryAcquire"]>) => ReturnType<Backend["tryAcquire"]>

/** Opens a machine that is connected, and has taken a lock and a part before. */
export const machine = (url: string, watch?: Watch): Effect.Effect<Machine, unknown, Scope.Scope> =>
  Effect.gen(function*() {
    const plain = Context.get(yield* Layer.build(FromUrl.layer(url as FromUrl.LockUrl)), LockBackend)
    const first = `first ${crypto.randomUUID()}`
    yield* Effect.andThen(Lock.guard(Effect.void, first), Lock.guardRead(Effect.void, first)).pipe(
      Effect.provideService(LockBackend, plain),
      // Logging in is no part of a crowd, and a busy machine may need two tries for it.
      Effect.provide(Logger.layer([]))
    )
    const backend = watch === undefined
      ? plain
      : yield* LockBackend.make({ ...plain, tryAcquire: (request) => watch(plain.tryAcquire(request)) })
    return Effect.provideService(LockBackend, backend)
  })

/** The URL for a machine whose round trips are counted: how often a connection carries a request after a reply. */
export const countRoundTrips = (
  { port, url }: Setup
): Effect.Effect<{ readonly url: string; readonly roundTrips: () => number }, never, Scope.Scope> =>
  Effect.gen(function*() {
    let roundTrips = 0
    const awaitingReply = new WeakSet<Socket>()
    const counter = yield* relay(port, {
      onPiece: (_, direction, client) => {
        if (direction === "reply") awaitingReply.delete(client)
        else if (!awaitingReply.has(client)) {
          awaitingReply.add(client)
          roundTrips++
        }
      }
    })
    return { url: url.replace(`127.0.0.1:${port}`, `127.0.0.1:${counter.port}`), roundTrips: () => roundTrips }
  })

/** Counts calls by how they end, and the callers that are inside. */
export class Tally implements Calls {
  asked = 0
  served = 0
  refused = 0
  readonly failures: Array<string> = []
  inUse = 0
  maxInUse = 0

  /** A call, which is refused if it gives `None`. */
  call<A, E, R>(self: Effect.Effect<A, E, R>): Effect.Effect<void, never, R> {
    return Effect.suspend(() => {
      this.asked++
      return Effect.map(Effect.exit(self), (exit) => {
        if (Exit.isFailure(exit)) this.failures.push(messageOf(exit.cause))
        else if (Option.isOption(exit.value) && Option.isNone(exit.value)) this.refused++
        else this.served++
      })
    })
  }

  /** Wraps a holder's work, and counts the holders. */
  inside(work: Effect.Effect<unknown>): Effect.Effect<void> {
    return Effect.acquireUseRelease(
      Effect.sync(() => this.maxInUse = Math.max(this.maxInUse, ++this.inUse)),
      () => Effect.asVoid(work),
      () => Effect.sync(() => this.inUse--)
    )
  }

  get calls(): Calls {
    return { asked: this.asked, served: this.served, refused: this.refused, failures: this.failures }
  }
}

export const messageOf = (cause: Cause.Cause<unknown>): string => Cause.pretty(cause).split("\n")[0] ?? ""

/** Takes a lock on `holder`. The returned effect checks whether the lock is still held. */
export const holdLock = (
  key: string,
  holder: Machine,
  other: Machine
): Effect.Effect<Effect.Effect<HeldLock, unknown>, unknown, Scope.Scope> =>
  Effect.map(
    // It renews often, so that renewals meet even a short crowd.
    holder(withWatchedLock(key, { renewEvery: "1 second" })),
    (lease) =>
      Effect.gen(function*() {
        const taken = yield* other(Lock.guardIfAvailable(Effect.void, key))
        return { isLost: (yield* lease.state) === "Lost", isExclusive: Option.isNone(taken) }
      })
  )
