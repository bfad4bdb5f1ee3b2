/**
 * A store of texts in this process, on the clock of the calling fiber, with a network that a test controls.
 */
import { Clock, Effect, Queue, Stream } from "effect"
import { Unreachable } from "effect-lock"
import type { Store, StoredText } from "effect-lock/layers/Records"

export type Operation = "read" | "write" | "remove"

/**
 * What happens to a request. `Reset`: it fails, after its effect if `applied`. `Late`: it takes effect that much later
 * and is never answered. `Twice`: it is repeated, and the caller gets the second answer. `Meanwhile`: another effect
 * runs first.
 */
export type Fault =
  | { readonly _tag: "Reset"; readonly applied: boolean }
  | { readonly _tag: "Late"; readonly by: number }
  | { readonly _tag: "Twice" }
  | { readonly _tag: "Meanwhile"; readonly effect: Effect.Effect<unknown, Error> }

export class MemoryRecords {
  readonly entries = new Map<string, { readonly text: string; readonly version: string; readonly at: number }>()
  readonly watchers = new Set<() => void>()
  fault: (operation: Operation, name: string) => Fault | undefined = () => undefined
  /** How far the store's clock is ahead, in milliseconds. */
  ahead = 0
  /** Whether its stores report `writtenAt`. */
  tellsTime = false
  readonly #received: Array<Operation> = []
  #versions = 0

  /** The requests since the last call. */
  operations(): ReadonlyArray<Operation> {
    return this.#received.splice(0)
  }

  /** Applies a fault to the next request of that kind for a lock's record. */
  failNext(operation: Operation, fault: Fault): void {
    const faults = [fault]
    this.fault = (each, name) => each === operation && !name.endsWith("/clock") ? faults.pop() : undefined
  }

  /** Writes without a condition. */
  set(name: string, text: string, at = 0): { readonly version: string } {
    const version = String(++this.#versions)
    this.entries.set(name, { text, version, at })
    for (const changed of this.watchers) changed()
    return { version }
  }

  store(changes: Partial<Store> = {}): Store {
    const isAt = (name: string, version: string | undefined) => this.entries.get(name)?.version === version
    const get = (name: string, now: number): StoredText | undefined => {
      const entry = this.entries.get(name)
      if (entry === undefined) return undefined
      const { at, text, version } = entry
      return { text, version, age: now - at, ...(this.tellsTime && { writtenAt: at }) }
    }
    return {
      minTtl: 100,
      tellsAge: true,
      clockResolution: this.tellsTime ? 0 : undefined,
      isConditional: true,
      read: (name) => this.#send("read", name, (now) => get(name, now)),
      write: (name, text, version) =>
        this.#send("write", name, (now) => isAt(name, version) ? this.set(name, text, now) : undefined),
      remove: (name, version) => this.#send("remove", name, () => isAt(name, version) && this.entries.delete(name)),
      list: (prefix) =>
        Stream.fromIterableEffect(
          this.#send(
            "read",
            prefix,
            (now) =>
              [...this.entries.keys()].flatMap((name) => name.startsWith(prefix) ? [{ name, ...get(name, now)! }] : [])
          )
        ),
      watch: (name, version) =>
        Stream.callback((queue) => {
          let last = version
          const changed = () => {
            if (!isAt(name, last)) Queue.offerUnsafe(queue, this.entries.get(name))
            last = this.entries.get(name)?.version
          }
          return Effect.acquireRelease(
            Effect.sync(() => {
              this.watchers.add(changed)
              changed()
            }),
            () => Effect.sync(() => this.watchers.delete(changed))
          )
        }),
      ...changes
    }
  }

  #send<A>(operation: Operation, name: string, run: (now: number) => A): Effect.Effect<A, Unreachable> {
    return Effect.gen({ self: this }, function*() {
      this.#received.push(operation)
      const serve = Effect.map(Clock.currentTimeMillis, (now) => run(now + this.ahead))
      const fault = this.fault(operation, name)
      yield* Effect.yieldNow
      switch (fault?._tag) {
        case "Reset":
          if (fault.applied) yield* serve
          return yield* new Unreachable({ detail: "the connection was reset" })
        case "Late":
          yield* Effect.forkDetach(Effect.delay(serve, fault.by))
          return yield* Effect.never
        case "Twice":
          yield* serve
          break
        case "Meanwhile":
          yield* Effect.orDie(fault.effect)
      }
      const answer = yield* serve
      yield* Effect.yieldNow
      return answer
    })
  }
}
