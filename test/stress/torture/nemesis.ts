/** The nemesis injects the planned faults. */
import { Effect } from "effect"
import { hostTime } from "../../../src/cli/drill/time.ts"
import type { Faults, Relay } from "../../support/servers/relay.ts"
import type { PlannedFault } from "./plan.ts"
import type { Environment, ServerFault } from "./testbeds.ts"
import type { WorkerPool } from "./workerPool.ts"

/** Injects each fault at its time. On a busy machine a fault comes late, but is not skipped. */
export const inject = (
  plannedFaults: ReadonlyArray<PlannedFault>,
  environment: Environment,
  pool: WorkerPool,
  ttl: number,
  onFault: (planned: PlannedFault) => void
): Effect.Effect<void> => {
  const startedAt = hostTime()
  return Effect.forEach(
    plannedFaults,
    (planned) =>
      Effect.gen(function*() {
        yield* Effect.sleep(Math.max(startedAt + planned.at - hostTime(), 0))
        const { begin, end } = faultOf(planned, environment, pool, ttl)
        onFault(planned)
        yield* begin
        yield* Effect.sleep(planned.lasts)
        yield* end
      }),
    { concurrency: "unbounded", discard: true }
  )
}

/** Undoes all faults. */
export const heal = (environment: Environment, pool: WorkerPool, workers: number): Effect.Effect<void> =>
  Effect.sync(() => {
    for (const link of environment.links.flat()) {
      link.heal("reset")
      link.accept()
    }
    for (let worker = 0; worker < workers; worker++) {
      pool.resume(worker)
      pool.send(worker, { tag: "skew", millis: 0 })
      pool.send(worker, { tag: "disk", failing: 0 })
    }
  })

const faultOf = (planned: PlannedFault, environment: Environment, pool: WorkerPool, ttl: number): ServerFault => {
  const { fault, server, size, worker } = planned
  const links = environment.links[worker] ?? []
  // One connection of a worker is bad, or all of them.
  const affected = size > 0.5 ? links : links.slice(server, server + 1)
  const all = (action: (link: Relay) => void) => Effect.sync(() => affected.forEach(action))
  const bad = (faults: Partial<Faults>): ServerFault => ({
    begin: all((link) => link.set(faults)),
    end: all((link) => link.heal(Math.round(size * 1000) % 2 === 0 ? "arrives" : "reset"))
  })
  const once = (begin: Effect.Effect<void>): ServerFault => ({ begin, end: Effect.void })
  switch (fault) {
    case "kill":
      return { begin: pool.kill(worker), end: Effect.sync(() => pool.start(worker)) }
    case "terminate":
      return { begin: pool.terminate(worker), end: Effect.sync(() => pool.start(worker)) }
    case "pause":
      return {
        begin: Effect.sync(() => pool.pause(worker)),
        end: Effect.sync(() => pool.resume(worker))
      }
    case "clock": {
      // From a tenth of a ttl to ten of them, forwards or backwards.
      const by = ttl * 10 ** (4 * Math.abs(size - 0.5) - 1) * Math.sign(size - 0.5)
      return once(Effect.sync(() => pool.send(worker, { tag: "skew", millis: by })))
    }
    case "disk errors":
      return {
        begin: Effect.sync(() => pool.send(worker, { tag: "disk", failing: size })),
        end: Effect.sync(() => pool.send(worker, { tag: "disk", failing: 0 }))
      }
    case "latency":
      return bad({ latency: 5 + size * 150 })
    case "drip":
      return bad({ drip: 0.5 + size * 10 })
    case "black hole":
      return bad({ withholdRequests: true, withholdReplies: true })
    case "lost replies":
      return bad({ withholdReplies: true })
    case "lost requests":
      return bad({ withholdRequests: true })
    case "reset":
      return once(all((link) => link.reset()))
    case "half-close":
      return once(all((link) => link.halfClose()))
    case "refuse":
      return {
        begin: all((link) => link.refuse()),
        end: all((link) => link.accept())
      }
    default:
      return environment.fault(fault, server, size)
  }
}
