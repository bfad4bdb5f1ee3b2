/**
 * Two processes share a cache. Six callers ask for the same exchange rate, and it is computed once. The entry is then
 * invalidated under the same lock, and computed once more.
 *
 *     node --conditions=effect-lock-source examples/flight/main.ts
 */
import { Console, Data, Effect, Option } from "effect"
import { Flight, LockBackend } from "effect-lock"
import * as MemoryLock from "effect-lock/layers/Memory"

const cache = new Map<string, number>()
let computed = 0

class CacheError extends Data.TaggedError("CacheError")<{ readonly cause: unknown }> {}
const onCache = <A>(request: () => A) => Effect.try({ try: request, catch: (cause) => new CacheError({ cause }) })

// `get` can fail with the `CacheError` of `read` and `write`, and with the `TimeoutError` of `compute`.
const rates = Flight.make({
  read: (pair) => onCache(() => Option.fromUndefinedOr(cache.get(pair))),
  compute: () => Effect.sync(() => 1.1 + computed++).pipe(Effect.delay("50 millis"), Effect.timeout("1 minute")),
  write: (pair, rate) => onCache(() => cache.set(pair, rate))
})

const program = Effect.gen(function*() {
  const store = yield* MemoryLock.makeStore()
  const start = Effect.provideServiceEffect(rates, LockBackend, MemoryLock.make({ store }))
  const [one, other] = [yield* start, yield* start]

  const callers = [one, one, one, other, other, other].map((flight) => flight.get("EUR/USD"))
  const ask = Effect.all(callers, { concurrency: "unbounded" })
  yield* Console.log(`${(yield* ask).join(" ")}, computed: ${computed}`)
  yield* other.invalidate("EUR/USD", onCache(() => cache.delete("EUR/USD")))
  yield* Console.log(`${(yield* ask).join(" ")}, computed: ${computed}`)
})

await Effect.runPromise(Effect.scoped(program))
// prints: 1.1 1.1 1.1 1.1 1.1 1.1, computed: 1
// prints: 2.1 2.1 2.1 2.1 2.1 2.1, computed: 2
