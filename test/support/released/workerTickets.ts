/** The command of `worker.ts` for the ticket of `supersede`. */
import type * as Effects from "effect"
import type * as Package from "effect-lock"
import type * as MemoryLock from "effect-lock/layers/Memory"
import type { Load } from "./workerFencesAndMarks.ts"
import type { Answering } from "./workerProtocol.ts"

export const answeringTickets = async (load: Load): Promise<Answering<"supersede">> => {
  const { Duration, Effect, Layer, Logger, Stream } = await load<typeof Effects>("effect")
  const { Lock, LockBackend } = await load<typeof Package>("effect-lock")
  const Memory = await load<typeof MemoryLock>("effect-lock/layers/Memory")
  const hour = Duration.hours(1)

  return {
    supersede: ({ found, rank }) =>
      Effect.gen(function*() {
        const backend = yield* LockBackend
        if (found !== undefined) {
          yield* backend.tryAcquire({ ...found, ownerId: "earlier", ttl: hour, budget: hour, willWait: false })
        }
        const said = yield* Effect.match(Lock.guard(Effect.void, "chat/7", { supersede: { rank } }), {
          onSuccess: () => "completed",
          onFailure: (error) => error._tag === "LockContended" ? error.reason : error._tag
        })
        const held = yield* Stream.runCollect(backend.list!(""))
        const own = held.find(({ holders }) => said !== "completed" || holders[0]!.ownerId !== "earlier")
        return { said, left: own && { key: own.key, metadata: own.holders[0]!.metadata } }
      }).pipe(Effect.provide(Layer.merge(Memory.layer(), Logger.layer([]))), Effect.runPromise)
  }
}
