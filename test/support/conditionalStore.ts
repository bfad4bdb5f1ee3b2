/** A store with conditional writes, as an object store has them, whose answers a test controls. */
import { Data, Effect } from "effect"
import type { Fence } from "effect-lock"

/**
 * How a write goes: it is done or not, and answered `true`, `false`, or not at all.
 */
export type Way = readonly [isDone: boolean, answer: boolean | "lost"]

export class Lost extends Data.TaggedError("Lost") {}

/** `ways` scripts the next writes. After them the store behaves normally. */
export const conditionalStore = (ways: Array<Way> = []) => {
  let stored: Fence.Stored<number> | undefined
  const store: Fence.ConditionalStore<number, Lost, never> = {
    initial: 0,
    read: () => Effect.sync(() => stored),
    write: (_, next, version) =>
      Effect.suspend(() => {
        const isFree = stored?.version === version
        const [isDone, answer] = ways.shift() ?? [isFree, isFree]
        if (isDone && isFree) stored = { ...next, version: String(Number(version ?? 0) + 1) }
        return answer === "lost" ? Effect.fail(new Lost()) : Effect.succeed(answer)
      })
  }
  return { store, ways, value: Effect.sync(() => stored?.value ?? 0), version: Effect.sync(() => stored?.version) }
}
