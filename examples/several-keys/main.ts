/**
 * Acquiring all of several locks: concurrent transfers move money between accounts in all directions, without deadlock.
 * Acquiring any one of several locks: five renderings share two graphics cards.
 *
 *     node --conditions=effect-lock-source examples/several-keys/main.ts
 */
import { Console, Effect } from "effect"
import { Lock } from "effect-lock"
import * as MemoryLock from "effect-lock/layers/Memory"

const balance: Record<string, number> = { ann: 100, bob: 100, cid: 100 }

const move = (from: string, to: string, amount: number) =>
  Effect.gen(function*() {
    const before = { from: balance[from]!, to: balance[to]! }
    yield* Effect.sleep("5 millis")
    balance[from] = before.from - amount
    balance[to] = before.to + amount
  }).pipe(Lock.guardAll([from, to]))

const cards = ["gpu-0", "gpu-1"]
let [running, peak] = [0, 0]

const render = Lock.scoped(Effect.gen(function*() {
  const { key } = yield* Lock.withLockOfAny(cards)
  peak = Math.max(peak, ++running)
  yield* Effect.sleep("5 millis")
  running--
  return cards.includes(key)
}))

const program = Effect.gen(function*() {
  const moves = [move("ann", "bob", 10), move("bob", "ann", 20), move("bob", "cid", 30), move("cid", "ann", 40)]
  yield* Effect.all(moves, { concurrency: "unbounded" })
  yield* Console.log(JSON.stringify(balance))
  yield* Effect.all(Array.from({ length: 5 }, () => render), { concurrency: "unbounded" })
  yield* Console.log(`${peak} ran concurrently`)
})

await Effect.runPromise(program.pipe(Effect.provide(MemoryLock.layer())))
// prints: {"ann":150,"bob":60,"cid":90}
// prints: 2 ran concurrently
