/** The queue entries and reservations of waiters, as a version left them on a server. A part of `records.ts`. */
import { Effect, type Scope } from "effect"
import { type Part, reader, whole } from "../../src/internal/common/contract/parts.ts"
import type { Store, Stored } from "../support/released/stores.ts"
import type { Version } from "../support/released/versions.ts"
import type { Commands } from "../support/released/workerProtocol.ts"
import { type Limits, until } from "../support/until.ts"
import { moved, reservationsIn, secondsSince } from "./times.ts"

/**
 * In a queue, a waiter is alive (`placed`), has stopped to confirm its queue entry (`silent`), or Redis has noticed that
 * (`doubted`). Without a queue, it has reserved permits (`reserving`), or was passed over for the whole lock (`passed`).
 * One Redis server has that last state only for a waiter that it can't queue (`unqueued`).
 */
export type State = "placed" | "silent" | "doubted" | "reserving" | "passed" | "unqueued"

/** A lock with one holder and one waiter. It has data of its own, because a waiter's traces last only seconds. */
export interface Waiting {
  readonly key: string
  /** The holder's. */
  readonly handle: string
  /** The waiter began to wait between these times, in milliseconds since 1970. The data was read at the second. */
  readonly between: readonly [number, number]
  readonly stored: Stored
}

/** Brings a lock into each state that a waiter can have on this server. */
export const captureWaiters = (version: Version, store: Store): Effect.Effect<Partial<Record<State, Waiting>>> =>
  Effect.gen(function*() {
    const waiters: Partial<Record<State, Waiting>> = {}
    for (const state of statesOn(store.url)) waiters[state] = yield* captureState(version, store, state)
    if ((yield* version.send("can", { url: store.url })).reserveUnqueued) {
      yield* addPollingUser(store)
      waiters.unqueued = yield* captureState(version, store, "unqueued")
    }
    return waiters
  })

/** Loads a lock with a waiter, lets a version use it, and passes each check to `report`. */
export const checkWaiter = (
  version: Version,
  store: Store,
  state: State,
  { between: [from, at], handle, key, stored }: Waiting,
  report: (isTrue: boolean, complaint: string) => void
): Effect.Effect<void, never, Scope.Scope> =>
  Effect.gen(function*() {
    if (state === "unqueued") yield* addPollingUser(store)
    const { holder, other, url, verb, waiter, waits } = callersOf(version, store, state, key)
    const check = (isTrue: boolean, complaint: string) => report(isTrue, `${state}: ${complaint}`)
    const status = version.send("status", { url, key })
    let shift = 0
    const write = (items: Stored, seconds: number) => store.write(moved(items, shift = seconds))
    const load = (ahead: number) => Effect.suspend(() => write(lasting(stored), secondsSince(at) + ahead))
    const release = Effect.map(
      verb("release", holder, { handle }),
      ({ said }) => check(said === "Released", `its holder's release is answered with ${said}`)
    )
    /** Whether the status names the waiter there, with all that the server stores of it. */
    const shows = (where: "waiters" | "reservations") =>
      Effect.map(status, ({ [where]: found }) => {
        const [{ ownerId, part, since } = {}] = found
        const { limit, permits } = waiter.part ?? whole
        // Redis has a queue entry's arrival in microseconds, which do not move. Its reservations store no time.
        const began = (since ?? NaN) - (url.startsWith("redis:") ? 0 : shift * 1000)
        const isInTime = (url.startsWith("redis") && where === "reservations") || (began >= from - 1 && began <= at + 1)
        const isShown = found.length === 1 && ownerId === waiter.ownerId && isInTime &&
          part?.permits === permits && part.limit === limit
        return [isShown, `the status has the ${where} ${JSON.stringify(found)}`] as const
      })
    /** A reservation that `makes` has made lasts 5 seconds, so a later answer proves nothing. */
    const showsAfter = (makes: Effect.Effect<void>) =>
      Effect.gen(function*() {
        const begun = performance.now()
        yield* makes
        const [isShown, complaint] = yield* shows("reservations")
        check(isShown || performance.now() - begun > 4000, complaint)
      })

    yield* store.listen?.(stored) ?? Effect.void
    if (state === "placed") {
      yield* load(hour)
      check(...yield* shows("waiters"))
      const { said } = yield* verb("tryAcquire", other("small", { permits: 1, limit: 3 }))
      check(said === "Held", "a caller passes the waiter in the queue")
    } else if (state === "silent") {
      yield* load(-60)
      return yield* until(
        `${state}: a waiter that confirms nothing loses its place`,
        status,
        ({ waiters }) => waiters.length === 0,
        patiently
      ).pipe(Effect.asVoid)
    } else if (state === "doubted") {
      yield* load(hour)
      check(...yield* shows("waiters"))
      yield* Effect.andThen(load(0), Effect.sleep("3 seconds"))
      const { said } = yield* verb("tryAcquire", other("reader", reader))
      return check(said === "Acquired", "a place that was doubted long ago refuses a caller")
    } else if (isDatabase(url)) {
      yield* load(0)
      const again = reservationsIn(stored, key)
      const until = Number(/ (\d{13})\d{3} /.exec(String(again[0]))?.[1])
      yield* showsAfter(Effect.suspend(() => write(again, secondsSince(until) + 8)))
    } else if (state === "passed" && !url.startsWith("redis")) {
      // In a record the waiter is the holder's successor, and the release reserves the lock for it.
      yield* load(0)
      return yield* showsAfter(release)
    } else {
      yield* load(0)
      // After 5 seconds it would take a reservation that does not tell who came first.
      const later = verb("tryAcquire", other("later", waiter.part), { willWait: true })
      yield* Effect.andThen(later, Effect.delay(later, "5200 millis"))
      check(...yield* shows("reservations"))
    }
    yield* release
    yield* until(`${state}: the waiter gets the lock`, waits, ({ said }) => said === "Acquired", patiently)
  })

// -----------------------------------------------------------------------------
// internal
// -----------------------------------------------------------------------------

/** In seconds. */
const hour = 3600

const ttl = hour * 1000

const isDatabase = (url: string): boolean => /^(postgres|mysql|sqlite):/.test(url)

const statesOn = (url: string): ReadonlyArray<State> =>
  url.startsWith("redis:")
    ? ["placed", "silent", "doubted"]
    : [...url.startsWith("postgres:") ? ["placed", "silent"] as const : [], "reserving", "passed"]

/** Adds a Redis user who may not subscribe to wake-ups, and whose waiters therefore can't be queued. */
const addPollingUser = ({ write }: Store): Effect.Effect<void> =>
  write([["ACL", "SETUSER", "polling", "on", "nopass", "~*", "+@all", "resetchannels"]])

const urlFor = (state: State, url: string): string => {
  if (state === "unqueued") return url.replace("//:", "//polling:")
  return state === "reserving" || state === "passed" ? url.replace("wakeUp=listen", "wakeUp=poll") : url
}

const isOvertaken = (state: State): boolean => state === "passed" || state === "unqueued"

interface Caller {
  readonly ownerId: string
  readonly part: Part | undefined
}

const callersOf = ({ send }: Version, store: Store, state: State, key: string) => {
  const url = urlFor(state, store.url)
  const other = (role: string, part: Part | undefined): Caller => ({ ownerId: `${role}-of-${key}`, part })
  const asked = isOvertaken(state) || state === "doubted" ? undefined : { permits: 2, limit: 3 }
  const [holder, waiter] = [other("holder", state === "doubted" ? reader : asked), other("waiter", asked)]
  const verb = (verb: Commands["verb"]["verb"], caller: Caller, more?: Partial<Commands["verb"]>) =>
    send("verb", {
      url,
      key,
      verb,
      ttl,
      takesTurns: state === "unqueued" && more?.willWait === true,
      ...caller,
      ...more
    })
  return { url, holder, waiter, other, verb, waits: verb("tryAcquire", waiter, { willWait: true }) }
}

/** Each poll goes through a worker to the server, and many of these checks run at once. */
const patiently: Limits = { pause: "200 millis", within: "5 minutes" }

/** A reservation in a record, and each key of Redis, lasts as long as the holder's lease. */
const lasting = (stored: Stored): Stored =>
  JSON.parse(JSON.stringify(stored).replace(/(?<=ttl\\":)5000\b|(?<="PX",")\d{1,5}(?=")/g, String(ttl)))

/** On a busy machine the waiter's traces may end before they are read. Then it begins again, with another key. */
const captureState = (version: Version, store: Store, state: State, round = 1): Effect.Effect<Waiting> =>
  Effect.gen(function*() {
    const key = `line-${state}-${round}`
    const { holder, other, url, verb, waiter, waits } = callersOf(version, store, state, key)
    const from = yield* Effect.sync(Date.now)
    if (isOvertaken(state)) {
      const first = other("first", undefined)
      const { handle = "" } = yield* verb("tryAcquire", first)
      // The first refusal only shows that the waiter can't be queued.
      if (state === "unqueued") yield* waits
      yield* Effect.andThen(waits, Effect.sleep("1100 millis"))
      yield* verb("release", first, { handle })
    }
    const { handle } = yield* verb("tryAcquire", holder)
    // Twice: the first refusal only opens the connection for wake-ups.
    yield* Effect.andThen(waits, Effect.delay(waits, "500 millis"))
    const hasSign = url.startsWith("redis:") && (state === "placed" || state === "doubted")
    if (hasSign && state === "placed") yield* version.send("awaitTurn", { url, key, ...waiter, millis: 3000 })
    if (state === "doubted") yield* Effect.delay(verb("tryAcquire", other("doubter", reader)), "3 seconds")
    const stored = (yield* store.read).filter((item) => JSON.stringify(item).includes(key))
    const at = yield* Effect.sync(Date.now)
    const isThere = JSON.stringify(stored).includes(hasSign ? `:${waiter.ownerId}"` : waiter.ownerId)
    if (handle !== undefined && isThere) return { key, handle, between: [from, at], stored }
    if (round === 9) throw new Error(`${url}: a waiter that is ${state} leaves no trace`)
    return yield* captureState(version, store, state, round + 1)
  })
