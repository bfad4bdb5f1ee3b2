/** `--distance`: all contestants of a suite reach its server through the same relay. */
import { Effect, type Scope } from "effect"
import { type Relay, relay, relayedUrl } from "../../test/servers/relay.ts"
import type { Place } from "./Contestant.ts"

/** Milliseconds of a round trip. With 0 there is no relay. */
let distance = 0
let relays: Array<Relay> = []

export const setDistance = (millis: number): void => {
  distance = millis
}

export const isAtDistance = (): boolean => distance > 0

const kept = <A extends Relay, R>(made: Effect.Effect<A, never, R>): Effect.Effect<A, never, R> =>
  Effect.tap(made, (one) => Effect.sync(() => relays.push(one)))

/** Where contestants find the servers of a place. */
export const atDistance = (place: Place): Effect.Effect<Place, never, Scope.Scope> =>
  Effect.gen(function*() {
    if (!isAtDistance()) return place
    const urlOf = (url: string) => Effect.map(kept(relayedUrl(url, { distance })), (made) => made.url)
    const { port, url, urls } = place
    return {
      ...(port !== undefined && { port: (yield* kept(relay(port, { distance }))).port }),
      ...(url !== undefined && { url: yield* urlOf(url) }),
      ...(urls !== undefined && { urls: yield* Effect.forEach(urls, urlOf) })
    }
  })

/** For the results of a suite: the distance, and what its relays made of it. */
export const takeDistances = (): Readonly<Record<string, number>> => {
  const measured = relays.map(({ roundTrip }) => roundTrip()).filter(Number.isFinite)
  relays = []
  if (measured.length === 0) return {}
  const mean = measured.reduce((sum, each) => sum + each) / measured.length
  return { "distance in ms": distance, "measured round trip in ms": Math.round(mean * 10) / 10 }
}
