/**
 * A process that increments a counter under a lock, and now and then stands still for longer than its lease lasts:
 * `worker.ts KIND PLACE LOCKS TTL`. Told `WHEN ROUNDS`, it does so many, showing its fencing token `never`, `write` (with the
 * write) or `read` (before the first read). Then it says how many increments were acknowledged, and how many refused.
 */
import * as NodeRuntime from "@effect/platform-node/NodeRuntime"
import * as NodeServices from "@effect/platform-node/NodeServices"
import { Console, Duration, Effect, Logger, Random, Schedule, Stdio } from "effect"
import { type Lease, LockBackend, withLock } from "effect-lock"
import * as FileLock from "effect-lock/layers/File"
import { obey } from "../stress/process/children.ts"
import { type Counter, counterOf } from "./counters.ts"

/** Nothing of this process goes on meanwhile, no renewal and no timer: as if it had been stopped. */
const standStill = (millis: number) =>
  Effect.sync(() => Atomics.wait(new Int32Array(new SharedArrayBuffer(4)), 0, 0, millis))

const increment = ({ claim, read, write }: Counter, lease: Lease, when: string, ttl: number) =>
  Effect.gen(function*() {
    const hand = when === "read" ? yield* claim(lease) : { read, write }
    const count = yield* hand.read
    const chance = yield* Random.next
    // Whoever comes after a lease that has ended finds its holder awake in the middle of its own work, often enough.
    yield* chance < 0.2
      ? standStill(ttl * (1 + 2 * (yield* Random.next)))
      : Effect.sleep(Duration.millis(ttl / 2 * chance))
    yield* when === "write" ? Effect.flatMap(claim(lease), (hand) => hand.write(count + 1)) : hand.write(count + 1)
  })

const worker = Effect.fn(function*(next: Effect.Effect<string>) {
  const stdio = yield* Stdio.Stdio
  const [kind = "", place = "", directory = "", millis = ""] = yield* stdio.args
  const ttl = Number(millis)
  const counter = yield* counterOf(kind, place)
  const locks = yield* FileLock.make({ directory })
  const options = { ttl, outageBudget: "1 minute", schedule: Schedule.spaced(Duration.millis(ttl / 20)) } as const
  yield* Console.log("ready")
  while (true) {
    const [when = "", rounds = ""] = (yield* next).split(" ")
    let [acknowledged, refused] = [0, 0]
    for (let round = 0; round < Number(rounds); round++) {
      // What is not guarded writes on: a process that was paused does not know better.
      yield* Effect.scoped(
        Effect.flatMap(withLock("counter", options), (lease) => increment(counter, lease, when, ttl))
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
