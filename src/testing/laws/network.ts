/**
 * The faulty network of the laws that lose, delay or duplicate requests.
 */
import * as Effect from "effect/Effect"
import * as Scope from "effect/Scope"
import * as FaultyBackend from "../FaultyBackend.ts"
import { isSlow, type Probe } from "./probe.ts"

export type Network = FaultyBackend.FaultyBackend["Service"]

/**
 * Puts a faulty network in front of a backend. These laws count on having no faults but their own, so a request that
 * was slow without a `Delay` makes a violation inconclusive.
 */
export const faultyNetwork = (probe: Probe, service: Probe["first"] = probe.first): Effect.Effect<Network> =>
  Effect.map(Scope.provide(FaultyBackend.make(service), probe.scope), (network) => {
    probe.excuse(
      Effect.zipWith(
        network.calls,
        probe.elapsed,
        (calls, now) =>
          calls.some(({ at, ended, fault, request }) =>
            fault?._tag !== "Delay" && "budget" in request && isSlow((ended?.at ?? now) - at, request.budget)
          )
      )
    )
    return network
  })
