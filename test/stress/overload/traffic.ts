/** Calls that arrive at a given rate, through the real layers of Redis and Redlock, on servers of limited capacity. */
import { Effect, Exit, Fiber } from "effect"
import { Lock, type LockOptions } from "effect-lock"
import * as Redis from "effect-lock/layers/Redis"
import * as Redlock from "effect-lock/layers/Redlock"
import { setImmediate } from "node:timers/promises"
import { Process } from "../../support/simulation/Process.ts"
import { chance, World } from "../../support/simulation/World.ts"
import { LimitedServer, type Link } from "./limitedServer.ts"

/** One run. Each call locks a key of its own, so it costs each server two commands. */
export interface Traffic extends Link {
  readonly backend: "Redis" | "Redlock"
  readonly options: LockOptions
  /** Each phase has a length, and a number of calls per second. */
  readonly phases: ReadonlyArray<readonly [seconds: number, rate: number]>
  readonly processes?: number
  /** Whether each process has waited for a lock before. Redis then resends a slow attempt before it fails. */
  readonly isSubscribed?: boolean
}

/** A call. Its times are milliseconds since the first call. `servedAt` is infinite if it did not get its lock. */
export interface Call {
  readonly at: number
  servedAt: number
}

/** Returns the calls, and whether a lock that was held throughout is still held 15 seconds after the last one. */
export const simulate = async (traffic: Traffic): Promise<{ calls: ReadonlyArray<Call>; isLockKept: boolean }> => {
  const { backend, isSubscribed, options, pause, phases, processes = 1 } = traffic
  const world = new World(1, { disorder: 0, keepHistory: false })
  const link: Link = pause === undefined ? traffic : { ...traffic, pause: [start + pause[0], start + pause[1]] }
  const servers = [1, 2, 3].map((id) => new LimitedServer(world, link, chance(id), id))
  const calls = arrivals(phases).map((at): Call => ({ at, servedAt: Infinity }))
  const sleepUntil = (at: number) => Effect.suspend(() => Effect.sleep(Math.max(start + at - world.now, 0)))

  const program = Effect.fnUntraced(function*(id: number) {
    if (isSubscribed === true) yield* Effect.ignore(Lock.guard(Effect.void, "taken", { wait: 1 }))
    const holder = yield* Effect.forkChild(Lock.guard(Effect.never, `held/${id}`))
    for (const [index, call] of calls.entries()) {
      if (index % processes !== id) continue
      yield* sleepUntil(call.at)
      const work = Effect.sync(() => call.servedAt = world.now - start)
      yield* Effect.forkChild(Effect.ignore(Lock.guard(work, `key/${index}`, options)))
    }
    yield* Effect.sleep("15 seconds")
    return holder.pollUnsafe() === undefined
  })
  const fibers = Array.from({ length: processes }, (_, id) => {
    const layer = backend === "Redis"
      ? Redis.layer({ client: servers[0]!.connect() })
      : Redlock.layer({ nodes: servers.map((server) => ({ client: server.connect() })) })
    return Effect.runForkWith(new Process(world, id, 1, 1).context)(Effect.provide(program(id), layer))
  })
  // Replies are promises, and a client's timeouts use the default scheduler. Both must run before time moves on.
  while (fibers.some((fiber) => fiber.pollUnsafe() === undefined)) {
    world.run(1)
    if (world.runners.every(({ ready }) => ready.length === 0)) await setImmediate()
  }
  const exit = await Effect.runPromiseExit(Fiber.joinAll(fibers))
  if (Exit.isFailure(exit)) throw new Error(String(exit.cause))
  return { calls, isLockKept: exit.value.every((isKept) => isKept) }
}

/** The processes connect before the first call. */
const start = 5000

// A Poisson process, as independent requests are.
const arrivals = (phases: Traffic["phases"]): ReadonlyArray<number> => {
  const [next, times] = [chance(0), [] as Array<number>]
  let end = 0
  for (const [seconds, rate] of phases) {
    let at = end
    end += 1000 * seconds
    while ((at -= 1000 * Math.log(1 - next()) / rate) < end) times.push(at)
  }
  return times
}
