/**
 * A process that increments a counter under a lock, and now and then stands still for longer than its lease lasts:
 * `worker.ts KIND LOCATION LOCKS TTL`. For each line `WHEN ROUNDS` it runs that many rounds, and claims the fence `never`, at
 * the `write` or before the `read`. Then it prints how many increments were acknowledged, and how many refused.
 */
import * as NodeRuntime from "@effect/platform-node/NodeRuntime"
import * as NodeServices from "@effect/platform-node/NodeServices"
import { Console, Duration, Effect, Logger, Random, Schedule, Stdio } from "effect"
import { type Lease, LockBackend } from "effect-lock"
import * as FileLock from "effect-lock/layers/File"
import { obey } from "../support/children.ts"
import { withWatchedLock } from "../support/watchedLock.ts"
import { type Counter, counterOf } from "./counters.ts"

/** Blocks the whole process, with its renewals and timers, as if it had been stopped. */
const standStill = (millis: number) =>
  Effect.sync(() => Atomics.wait(new Int32Array(new SharedArrayBuffer(4)), 0, 0, millis))

const increment = ({ claim, read, write }: Counter, lease: Lease, when: string, ttl: number) =>
  Effect.gen(function*() {
    const access = when === "read" ? yield* claim(lease) : { read, write }
    const count = yield* access.read
    const chance = yield* Random.next
    // The pause often ends while the next holder is in the middle of its work.
    yield* chance < 0.2
      ? standStill(ttl * (1 + 2 * (yield* Random.next)))
      : Effect.sleep(Duration.millis(ttl / 2 * chance))
    yield* when === "write"
      ? Effect.flatMap(claim(lease), (access) => access.write(count + 1))
      : access.write(count + 1)
  })

const worker = Effect.fn(function*(next: Effect.Effect<string>) {
  const stdio = yield* Stdio.Stdio
  const [kind = "", location = "", directory = "", millis = ""] = yield* stdio.args
  const ttl = Number(millis)
  const counter = yield* counterOf(kind, location)
  const locks = yield* FileLock.make({ directory })
  const options = { ttl, outageBudget: "1 minute", schedule: Schedule.spaced(Duration.millis(ttl / 20)) } as const
  yield* Console.log("ready")
  while (true) {
    const [when = "", rounds = ""] = (yield* next).split(" ")
    let [acknowledged, refused] = [0, 0]
    for (let round = 0; round < Number(rounds); round++) {
      // The work is not guarded: a paused process does not know that it lost the lock.
      yield* Effect.scoped(
        Effect.flatMap(withWatchedLock("counter", options), (lease) => increment(counter, lease, when, ttl))
      )
        .pipe(
          Effect.provideService(LockBackend, locks),
          Effect.match({ onSuccess: () => acknowledged++, onFailure: () => refused++ })
        )
    }
    yield* Console.log(`did ${acknowledged} ${refused}`)
  }
})

obey(worker).pipe(Effect.scoped, Effect.provide([NodeServices.layer, Logger.layer([])]), NodeRuntime.runMain)
