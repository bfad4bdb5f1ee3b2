/** Processes that contend for one lock, and for how long that lock stays free while one of them waits. */
import { Deferred, Effect, Random } from "effect"
import { Lock, LockBackend, PersistentLock, type WaitSchedule } from "effect-lock"
import type { OpenProcess } from "./store.ts"
import type { VirtualTime } from "./virtualTime.ts"

/** A process that acquires the lock in a loop. Its holds and pauses vary by half of these milliseconds. */
export interface Contender {
  readonly hold: number
  readonly pause?: number
  readonly schedule?: WaitSchedule | undefined
  readonly isPersistent?: boolean
  /** After a call has waited for this long in vain, the process pauses and calls again. */
  readonly wait?: number
  readonly restFor?: number
}

/** Sleeps for `millis`, give or take a half. */
export const about = (millis: number) => Effect.flatMap(Random.nextBetween(0.5 * millis, 1.5 * millis), Effect.sleep)

/** Runs the contenders for `millis`. Waits that are unfinished by then count too. A cooldown is not idle time. */
export const contend = Effect.fnUntraced(function*(
  time: VirtualTime,
  open: OpenProcess,
  { contenders, key, millis }: { contenders: ReadonlyArray<Contender>; key: string; millis: number }
) {
  const backends = yield* Effect.forEach(contenders, () => open)
  const seen = {
    idle: 0,
    longestIdle: 0,
    longestWait: 0,
    turns: contenders.map(() => 0),
    failures: contenders.map(() => 0)
  }
  const waitingSince = new Map<number, number>()
  const overlap = yield* Deferred.make<never>()
  let isHeld = false
  let idleSince: number | undefined
  let cooldownEndsAt = 0

  const endIdleTime = () => {
    const idle = Math.max(time.now - Math.max(idleSince ?? time.now, cooldownEndsAt), 0)
    seen.idle += idle
    seen.longestIdle = Math.max(seen.longestIdle, idle)
    idleSince = undefined
  }
  const endWait = (n: number) => {
    seen.longestWait = Math.max(seen.longestWait, time.now - waitingSince.get(n)!)
    waitingSince.delete(n)
  }

  const loop = ({ hold, isPersistent, pause = 0, restFor = 0, schedule, wait }: Contender, n: number) => {
    const work = Effect.gen(function*() {
      if (isHeld) yield* Deferred.die(overlap, "two processes hold the lock")
      isHeld = true
      endIdleTime()
      endWait(n)
      seen.turns[n]!++
      yield* about(hold)
      isHeld = false
      cooldownEndsAt = time.now + restFor
      if (waitingSince.size > 0) idleSince = time.now
    })
    const onGivenUp = Effect.sync(() => {
      endWait(n)
      seen.failures[n]!++
      if (waitingSince.size === 0) endIdleTime()
    })
    const owner = `owner-${n}`
    const turn = Effect.gen(function*() {
      waitingSince.set(n, time.now)
      if (!isHeld) idleSince ??= time.now
      if (isPersistent === true) {
        yield* PersistentLock.acquire(key, { owner, ttl: "10 minutes", wait: "forever" })
        yield* work
        yield* PersistentLock.release(key, { owner })
      } else {
        yield* Effect.catchTag(Lock.guard(work, key, { restFor, schedule, wait }), "LockContended", () => onGivenUp)
      }
      if (pause > 0) yield* about(pause)
    })
    return Effect.forever(turn).pipe(Effect.delay(n), Effect.provideService(LockBackend, backends[n]!))
  }

  const result = Effect.map(Effect.sleep(millis), () => {
    endIdleTime()
    for (const n of waitingSince.keys()) endWait(n)
    return { ...seen, idleShare: seen.idle / millis, turns: [...seen.turns], failures: [...seen.failures] }
  })
  const loops = Effect.forEach(contenders, loop, { concurrency: "unbounded" })
  return yield* Effect.raceAllFirst([result, Effect.andThen(loops, Effect.never), Deferred.await(overlap)])
})
