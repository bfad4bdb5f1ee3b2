/**
 * A clock that jumps to the next sleeper whenever nothing else can happen. Unlike `TestClock`, it can wait for a real
 * server, so a request takes no virtual time however slow the machine is.
 */
import { Clock, Duration, Effect, Logger, Random, type Scope } from "effect"
import { setImmediate } from "node:timers/promises"

interface Sleeper {
  readonly at: number
  readonly wake: () => void
}

const epoch = Date.UTC(2030, 0, 1)

/** Effect's scheduler and the bodies of HTTP responses need a few turns of the event loop to come to rest. */
const turnsUntilIdle = 4

export class VirtualTime {
  /** Milliseconds since the start. */
  now = 0
  /** Each of these runs after the clock has moved, and before anybody is woken. */
  readonly onAdvance: Array<() => void | Promise<unknown>> = []
  private readonly sleepers: Array<Sleeper> = []
  private readonly pending = new Set<Promise<unknown>>()

  readonly wall = (): number => epoch + this.now

  /** Stops the clock until `promise` has settled. */
  waitFor(promise: Promise<unknown>): void {
    const settled: Promise<unknown> = promise.catch(() => {}).finally(() => this.pending.delete(settled))
    this.pending.add(settled)
  }

  /** Stops the clock while `self` runs. */
  readonly atOnce = <A, E, R>(self: Effect.Effect<A, E, R>): Effect.Effect<A, E, R> =>
    Effect.suspend(() => {
      const { promise, resolve } = Promise.withResolvers<void>()
      this.waitFor(promise)
      return Effect.ensuring(self, Effect.sync(resolve))
    })

  /** Runs `program` on this clock, with seeded randomness and without logs. */
  run<A, E>(seed: string, program: Effect.Effect<A, E, Scope.Scope>): Effect.Effect<A, E> {
    return Effect.flatten(Effect.promise(async (signal) => {
      const fiber = Effect.scoped(program).pipe(
        Random.withSeed(seed),
        Effect.provide(Logger.layer([])),
        Effect.provideService(Clock.Clock, this.clock),
        Effect.runFork
      )
      while (await this.untilIdle(), fiber.pollUnsafe() === undefined && !signal.aborted) await this.wakeNext()
      return fiber.pollUnsafe() ?? Effect.interrupt
    }))
  }

  private async untilIdle(): Promise<void> {
    for (let turns = 0; turns < turnsUntilIdle; turns++) {
      if (this.pending.size > 0) turns = -1
      await (this.pending.size > 0 ? Promise.all(this.pending) : setImmediate())
    }
    if (this.pending.size > 0) await this.untilIdle()
  }

  private async wakeNext(): Promise<void> {
    const next = this.sleepers.shift()
    if (next === undefined) return
    this.now = Math.max(this.now, next.at)
    for (const follow of this.onAdvance) await follow()
    next.wake()
  }

  private readonly monotonicNanos = (): bigint => BigInt(Math.round(this.now * 1e6))
  private readonly wallNanos = (): bigint => BigInt(epoch) * 1_000_000n + this.monotonicNanos()

  private readonly clock: Clock.Clock = {
    currentTimeMillisUnsafe: this.wall,
    currentTimeMillis: Effect.sync(this.wall),
    currentTimeNanosUnsafe: this.wallNanos,
    currentTimeNanos: Effect.sync(this.wallNanos),
    monotonicTimeNanosUnsafe: this.monotonicNanos,
    monotonicTimeNanos: Effect.sync(this.monotonicNanos),
    sleep: (duration) =>
      Effect.callback<void>((resume) => {
        const { sleepers } = this
        const sleeper = { at: this.now + Duration.toMillis(duration), wake: () => resume(Effect.void) }
        if (sleeper.at === Infinity) return
        sleepers.splice(sleepers.findLastIndex(({ at }) => at <= sleeper.at) + 1, 0, sleeper)
        return Effect.sync(() => {
          if (sleepers.includes(sleeper)) sleepers.splice(sleepers.indexOf(sleeper), 1)
        })
      })
  }
}
