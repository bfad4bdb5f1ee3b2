/**
 * Helpers for the laws that test a backend behind a network that loses, delays or duplicates requests.
 */
import * as Effect from "effect/Effect"
import * as Scope from "effect/Scope"
import * as FaultyBackend from "../FaultyBackend.ts"
import { unlessOutage } from "./drive.ts"
import { type Check, isSlow, type Probe } from "./probe.ts"

export type Network = FaultyBackend.FaultyBackend["Service"]

/** Puts a faulty network in front of a backend. */
export const faultyNetwork = (probe: Probe, service: Probe["first"] = probe.first): Effect.Effect<Network> =>
  Scope.provide(FaultyBackend.make(service), probe.scope)

/**
 * Runs a `check` of how many attempts were sent. The library resends or abandons slow attempts, which changes that
 * number. So if an attempt was slow, a failed check is only `Inconclusive`.
 */
export const ifAttemptsWereFast = <A>(probe: Probe, network: Network, check: Check<A>): Check<A> =>
  probe.excusing(
    "an attempt was slow",
    wasSlow(probe, network, ({ operation }) => operation === "acquire"),
    unlessOutage(probe, check)
  )

/**
 * Runs `check`, which expects a free lock. Its failure becomes `Inconclusive` if a slow request may have left the lock
 * held. For example, a release may never have arrived, or a resent attempt may have arrived after the release.
 */
export const ifNothingIsLate = <A>(probe: Probe, network: Network, check: Check<A>): Check<A> => {
  const mayBeLate = ({ ended, operation }: FaultyBackend.Call): boolean =>
    operation === "acquire" ? probe.first.capabilities.lateWrites === "untilTtl" : ended?.outcome !== "success"
  return probe.excusing(
    "a slow request may have arrived late, or never",
    wasSlow(probe, network, mayBeLate),
    unlessOutage(probe, check)
  )
}

/** Whether a call that `isRelevant` selects was slow. Calls that the law itself delayed are ignored. */
const wasSlow = (
  probe: Probe,
  network: Network,
  isRelevant: (call: FaultyBackend.Call) => boolean
): Effect.Effect<boolean> =>
  Effect.zipWith(
    network.calls,
    probe.elapsed,
    (calls, now) =>
      calls.filter(isRelevant).some(({ at, ended, fault, request }) =>
        fault?._tag !== "Delay" && "budget" in request && isSlow((ended?.at ?? now) - at, request.budget)
      )
  )
