/**
 * Interrupts a program at every operation: its fiber yields between almost all runtime operations, and is interrupted
 * after the k-th yield, for every k.
 */
import { Effect, Exit, Fiber, Scheduler, Scope } from "effect"
import { LockBackend } from "effect-lock"
import * as Memory from "effect-lock/layers/Memory"
import { immediately } from "./immediately.ts"
import { sized } from "./size.ts"

export interface World {
  readonly store: Memory.Store
  readonly service: LockBackend["Service"]
}

/** Every verb takes `steps` before and after its effect, so that interrupts also land while a call is in flight. */
const world = (steps: number, connections: number | undefined) =>
  Effect.gen(function*() {
    const store = Memory.makeStoreUnsafe()
    const real = yield* Memory.make({ store })
    const slow = Effect.repeat(Effect.yieldNow, { times: steps - 1 })
    const slowly = <A, E>(self: Effect.Effect<A, E>) => Effect.andThen(slow, Effect.tap(self, () => slow))
    const service = yield* LockBackend.make({
      ...real,
      connections,
      tryAcquire: (request) => slowly(real.tryAcquire(request)),
      renew: (request) => slowly(real.renew(request)),
      release: (request) => slowly(real.release(request))
    })
    return { store, service }
  })

export const heldKeys = ({ store }: World) =>
  [...store.spaces.values()].reduce((sum, space) => sum + space.grants.size + space.reservations.size, 0)

export const traces = ({ service }: World) => {
  const state = service.slot.state as unknown as {
    queues: Map<string, unknown>
    grants: Set<unknown>
    acquiring: number
    sendQueue: { inFlight: Record<string, number> } | undefined
    timers: Array<{ size: number; fiber: unknown; isIdling: boolean }>
  } | undefined
  return state === undefined
    ? [0, 0, 0, 0]
    : [
      state.queues.size,
      state.grants.size,
      Object.values(state.sendQueue?.inFlight ?? {}).reduce((sum, count) => sum + count, state.acquiring),
      // An idle backend keeps its timer for a moment.
      state.timers.filter(({ isIdling, size, fiber }) => size > 0 || (fiber !== undefined && !isIdling)).length
    ]
}

const turnOfTheEventLoop = Effect.callback<void>((resume) => {
  setImmediate(() => resume(Effect.void))
})

/** How many operations between two yields, and how many of these a call of the backend takes before and after its effect. */
export type Pace = readonly [operations: number, steps: number]

const paces: ReadonlyArray<Pace> = sized({
  whole: [1, 6].flatMap((steps) => [3, 4, 5, 6, 8, 12].map((n) => [n, steps] as const)),
  sample: [[3, 1], [6, 1], [12, 1], [4, 6], [5, 6], [8, 6]]
})

interface Extent {
  readonly at?: ReadonlyArray<Pace>
  readonly maxYields?: number
  /** The size of the backend's pool, if it has one. */
  readonly connections?: number | undefined
}

/**
 * Runs `program` once for every (n, k): it yields every n operations and is interrupted after k < `maxYields` yields.
 * `residue` finds leftovers. Returns how many runs were interrupted before they ended, and how many left something.
 */
export const interruptAtEveryYield = (
  program: (world: World) => Effect.Effect<unknown, unknown>,
  residue: (world: World) => boolean,
  prepare: (world: World) => Effect.Effect<unknown> = () => Effect.void,
  { at = paces, connections, maxYields = 200 }: Extent = {}
) =>
  Effect.gen(function*() {
    let interrupted = 0
    let leaked = 0
    for (const [n, steps] of at) {
      for (let k = 0; k < maxYields; k++) {
        const scope = yield* Scope.make()
        const each = yield* world(steps, connections).pipe(Scope.provide(scope))
        yield* prepare(each)
        const fiber = yield* program(each).pipe(
          Effect.provideService(LockBackend, each.service),
          Effect.provideService(Scheduler.MaxOpsBeforeYield, n),
          Effect.forkDetach(immediately)
        )
        for (let i = 0; i < k && fiber.pollUnsafe() === undefined; i++) yield* Effect.yieldNow
        const ended = fiber.pollUnsafe() !== undefined
        yield* Fiber.interrupt(fiber)
        if (!ended) interrupted++
        // The timer begins to idle in the turn after the one that finds nothing left to keep.
        yield* Effect.repeat(turnOfTheEventLoop, { times: 1 })
        if (residue(each)) leaked++
        yield* Scope.close(scope, Exit.void)
        if (ended) break
      }
    }
    return { interrupted, leaked }
  })

export const locked = (world: World): boolean => heldKeys(world) > 0 || traces(world).some((count) => count > 0)
