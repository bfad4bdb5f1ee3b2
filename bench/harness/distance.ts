/** At a distance, all contestants reach a server through the same relay. */
import { Effect, type Scope } from "effect"
import { type Relay, relay, relayedUrl, type RelayOptions } from "../../test/support/servers/relay.ts"
import type { Location } from "./Contestant.ts"
import { fineTimer } from "./fineTimer.ts"

/** Milliseconds of a round trip. With 0 there is no relay. */
let distance = 0
const ofSuite: Array<Relay> = []
/** The open relays, each with its delay in one direction. */
const latencies = new Map<Relay, number>()

export const setDistance = (millis: number): void => {
  distance = millis
}

export const isAtDistance = (): boolean => distance > 0

/** The distances of the suite `distance`. */
export const distances = (): ReadonlyArray<number> => isAtDistance() ? [distance] : [1, 20]

/** The servers of a place, each behind a relay with this round trip in milliseconds. */
export const relayed = (
  direct: Location,
  { distance: roundTrip = 0, ...options }: RelayOptions
): Effect.Effect<{ readonly location: Location; readonly relays: ReadonlyArray<Relay> }, never, Scope.Scope> =>
  Effect.gen(function*() {
    const relays: Array<Relay> = []
    const kept = <A extends Relay, R>(made: Effect.Effect<A, never, R>) =>
      Effect.tap(made, (one) => Effect.sync(() => relays.push(one)))
    const timed = { ...options, timer: fineTimer }
    const urlOf = (url: string) => Effect.map(kept(relayedUrl(url, timed)), (made) => made.url)
    const { port, url, urls } = direct
    const location = {
      ...direct,
      direct,
      ...(port !== undefined && { port: (yield* kept(relay(port, timed))).port }),
      ...(url !== undefined && { url: yield* urlOf(url) }),
      ...(urls !== undefined && { urls: yield* Effect.forEach(urls, urlOf) })
    }
    for (const one of relays) {
      one.set({ latency: roundTrip / 2 })
      latencies.set(one, roundTrip / 2)
      yield* Effect.addFinalizer(() => Effect.sync(() => latencies.delete(one)))
    }
    return { location, relays }
  })

/** Suspends the relays' delay, and keeps their connections. At 20 ms, one warm-up would take twenty minutes. */
export const withoutDelay = async <A>(during: () => Promise<A>): Promise<A> => {
  for (const one of latencies.keys()) one.set({ latency: 0 })
  try {
    return await during()
  } finally {
    for (const [one, latency] of latencies) one.set({ latency })
  }
}

/** The average milliseconds that a request and its reply spent in these relays. `NaN` if none was used. */
export const roundTripOf = (relays: ReadonlyArray<Relay>): number => {
  const measured = relays.map(({ roundTrip }) => roundTrip()).filter(Number.isFinite)
  return measured.reduce((sum, each) => sum + each, 0) / measured.length
}

/** Where contestants find the servers of a place. */
export const atDistance = (direct: Location): Effect.Effect<Location, never, Scope.Scope> =>
  Effect.gen(function*() {
    if (!isAtDistance()) return direct
    const { location, relays } = yield* relayed(direct, { distance })
    ofSuite.push(...relays)
    return location
  })

/** For a suite's results: the requested distance, and the one that its relays measured. */
export const takeDistances = (): Readonly<Record<string, number>> => {
  const measured = roundTripOf(ofSuite.splice(0))
  if (Number.isNaN(measured)) return {}
  return { "distance in ms": distance, "measured round trip in ms": Math.round(measured * 10) / 10 }
}
