/**
 * The order in which many jobs use the few connections of one backend. Without it each request would wait behind one of
 * every other job, and so would the end of every run.
 */
import * as Effect from "effect/Effect"
import * as Latch from "effect/Latch"
import * as Random from "effect/Random"
import * as Semaphore from "effect/Semaphore"

/** Milliseconds. */
const maxShuffle = 100

/** It holds nothing back while there are enough connections. */
export class Crowd {
  private readonly connections: number
  private readonly starts: Semaphore.Semaphore
  private readonly looks: Semaphore.Semaphore
  /** Closed from when a start has to wait until the last one is recorded. */
  private readonly calm = Latch.makeUnsafe(true)
  private settling = 0
  private starting = 0

  constructor(connections: number) {
    this.connections = connections
    this.starts = Semaphore.makeUnsafe(connections)
    this.looks = Semaphore.makeUnsafe(connections)
  }

  /** Ticks are settled in a random order. In the same order everywhere, the first machine would get every job. */
  settle<A, R>(tick: Effect.Effect<A, never, R>): Effect.Effect<A, never, R> {
    const delay = Effect.flatMap(Random.nextIntBetween(1, maxShuffle), (millis) => Effect.sleep(millis))
    return Effect.acquireUseRelease(
      Effect.sync(() => ++this.settling > this.connections),
      (isCrowded) => isCrowded ? Effect.andThen(delay, tick) : tick,
      () => Effect.sync(() => this.settling--)
    )
  }

  /** Starts are recorded one after the other. */
  start<A, E, R>(write: Effect.Effect<A, E, R>): Effect.Effect<A, E, R> {
    const count = (change: 1 | -1) =>
      Effect.sync(() => {
        this.starting += change
        if (this.starting > this.connections) this.calm.closeUnsafe()
        else if (this.starting === 0) this.calm.openUnsafe()
      })
    return Effect.acquireUseRelease(count(1), () => this.starts.withPermit(write), () => count(-1))
  }

  /** Standbys ask again only after the starts. */
  get afterStarts(): Effect.Effect<void> {
    return this.calm.await
  }

  /** So do the looks between two ticks, one after the other. */
  look<A, E, R>(read: Effect.Effect<A, E, R>): Effect.Effect<A, E, R> {
    return this.looks.withPermit(Effect.andThen(this.afterStarts, read))
  }
}
