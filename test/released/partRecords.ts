/** Permits and readers as a version left them on a server. A part of `records.ts`. */
import { Effect } from "effect"
import { type Part, reader } from "../../src/internal/common/contract/parts.ts"
import type { Version } from "../support/released/versions.ts"
import type { Commands } from "../support/released/workerProtocol.ts"
import type { Known } from "./records.ts"

/** The callers of one lock, by the roles that they have in its state. */
export type Callers = Readonly<Record<string, Known & { readonly part?: Part }>>

/** In the keys of the locks that keep permits for a waiter. */
export const reserved = "reserved"

/** How often a caller tries, 200 milliseconds apart. Counted and not timed, because a busy machine may stand still. */
export const maxTries = 300

const long = 120_000

const of = (permits: number, limit: number): Part => ({ permits, limit })

/** Without PostgreSQL's wake-ups a waiter has a reservation, and no queue entry. */
const urlOf = (url: string, key: string): string =>
  key.endsWith("by polling") ? url.replace("wakeUp=listen", "wakeUp=poll") : url

/** Brings a lock of parts into each state. Read the store right afterwards: a reservation lasts 2 seconds on Redis. */
export const captureParts = ({ send }: Version, base: string): Effect.Effect<Readonly<Record<string, Callers>>> =>
  Effect.gen(function*() {
    const locks: Record<string, Record<string, Callers[string]>> = {}
    const attempt = (
      key: string,
      role: string,
      part: Part | undefined,
      said: string,
      more: Partial<Commands["verb"]>
    ) =>
      Effect.gen(function*() {
        const caller = { ownerId: `${role} of ${key}`, ...(part && { part }) }
        const reply = yield* send("verb", { url: urlOf(base, key), key, verb: "tryAcquire", ...caller, ...more })
        if (reply.said !== said) throw new Error(`${caller.ownerId} is answered with ${reply.said}`)
        const { handle, token } = reply
        return (locks[key] ??= {})[role] = { ...caller, ...(handle && { handle }), ...(token && { token }) }
      })
    const take = (key: string, role: string, part: Part, ttl = long) => attempt(key, role, part, "Acquired", { ttl })
    // Twice: the first refusal only opens the connection for wake-ups.
    const wait = (key: string, part: Part | undefined) => {
      const once = attempt(key, "waiter", part, "Held", { ttl: long, willWait: true })
      return Effect.andThen(once, Effect.delay(once, "500 millis"))
    }

    yield* take("expired part", "living", of(1, 2))
    yield* take("expired part", "dead", of(1, 2), 2000)
    yield* take("permits", "two", of(2, 5))
    yield* take("permits", "one", of(1, 4))
    yield* take("readers", "first", reader)
    yield* take("readers", "second", reader)
    yield* take("draining part", "living", of(1, 2))
    const { ownerId } = yield* take("draining part", "broken", of(1, 2))
    yield* send("break", { url: base, key: "draining part", ownerId, now: false })
    yield* take("awaited", "reader", reader)
    yield* wait("awaited", undefined)
    yield* Effect.sleep("3 seconds")

    const keys = [reserved, ...(base.includes("wakeUp=listen") ? [`${reserved} by polling`] : [])]
    yield* Effect.forEach(keys, (key) =>
      Effect.gen(function*() {
        yield* take(key, "living", of(1, 3))
        const gone = yield* take(key, "gone", of(2, 3))
        yield* wait(key, of(2, 3))
        yield* send("verb", { url: urlOf(base, key), key, verb: "release", ...gone })
      }), { concurrency: "unbounded" })
    return locks
  })

/**
 * Lets a version use a lock of parts that another has left in the state `key`, and passes each check to `report`.
 * `refresh` makes the lock's reservation last at least 5 more seconds.
 */
export const checkParts = (
  { send }: Version,
  base: string,
  key: string,
  callers: Callers,
  report: (isTrue: boolean, complaint: string) => void,
  refresh: Effect.Effect<void>
): Effect.Effect<void> =>
  Effect.gen(function*() {
    let isRight = true
    const check = (isTrue: boolean, complaint: string) => {
      isRight &&= isTrue
      report(isTrue, complaint)
    }
    const at = { url: urlOf(base, key), key }
    const verb = (verb: Commands["verb"]["verb"], caller: Callers[string]) =>
      send("verb", { ...at, verb, ttl: long, ...caller })
    const answers = (role: string, name: "release" | "renew", wanted: string) =>
      Effect.map(
        verb(name, callers[role]!),
        ({ said }) => check(said === wanted, `${key}: "${name}" of the holder "${role}" is answered with ${said}`)
      )
    const shows = (...roles: ReadonlyArray<string>) =>
      Effect.map(send("inspect", at), (holders) => {
        const isShown = ({ ownerId, part, token }: Callers[string]) =>
          holders.some((holder) =>
            holder.ownerId === ownerId && holder.token === token && holder.metadata["job"] === "books" &&
            holder.part?.permits === part?.permits && holder.part?.limit === part?.limit
          )
        const isTrue = holders.length === roles.length && roles.every((role) => isShown(callers[role]!))
        check(isTrue, `${key}: inspect returns ${JSON.stringify(holders)}`)
      })
    let others = 0
    const other = (part: Part | undefined) => ({ ownerId: `other ${++others}`, ...(part && { part }) })
    const refused = (part: Part | undefined, what: string) =>
      Effect.map(verb("tryAcquire", other(part)), ({ said }) => check(said === "Held", `${key}: ${what}`))
    /** A caller must get the lock eventually, with a larger token than all earlier ones. Then it releases. */
    const granted = (caller: () => Callers[string], what: string) =>
      Effect.gen(function*() {
        let last = caller()
        let reply = yield* verb("tryAcquire", last)
        // After a failed check, waiting would only delay the report.
        for (
          let triesRemaining = isRight ? maxTries : 0;
          reply.said !== "Acquired" && triesRemaining > 0;
          triesRemaining--
        ) {
          yield* Effect.sleep("200 millis")
          reply = yield* verb("tryAcquire", last = caller())
        }
        if (reply.said !== "Acquired") return check(false, `${key}: ${what}`)
        const { handle = "", token = "0" } = reply
        const isLargest = Object.values(callers).every((each) => BigInt(token) > BigInt(each.token ?? 0))
        check(isLargest, `${key}: the token ${token} is not above all earlier ones: a fence refuses its holder`)
        yield* verb("release", { ...last, handle })
      })
    const gets = (part: Part | undefined, what: string) => granted(() => other(part), what)
    /** The holders must exclude a caller for the whole lock, renew, and leave the lock free. */
    const end = (...roles: ReadonlyArray<string>) =>
      Effect.gen(function*() {
        for (const role of roles) {
          yield* refused(undefined, "the whole lock is given away beside a part: two holders")
          yield* answers(role, "renew", "Renewed")
          yield* answers(role, "release", "Released")
        }
        yield* gets(undefined, "nobody gets the whole lock after its parts")
      })
    /** A grant that came after the reservation may have ended proves nothing. */
    const isKept: Effect.Effect<boolean> = Effect.gen(function*() {
      const [since, caller] = [performance.now(), other(of(1, 3))]
      yield* refresh
      const { handle = "", said } = yield* verb("tryAcquire", caller)
      if (said === "Held") return true
      const wasLate = performance.now() - since > 5000
      yield* verb("release", { ...caller, handle })
      return wasLate && (yield* isKept)
    })

    switch (key) {
      case "permits":
        yield* shows("two", "one")
        yield* refused(of(2, 5), "more permits are given than a holder's limit allows")
        yield* gets(of(1, 5), "nobody gets a free permit")
        return yield* end("two", "one")
      case "readers":
        yield* shows("first", "second")
        yield* gets(reader, "no further reader gets in")
        return yield* end("first", "second")
      case "expired part":
        yield* gets(of(1, 2), "nobody gets the permit of a dead holder")
        yield* answers("dead", "renew", "Lost")
        yield* shows("living")
        return yield* end("living")
      case "draining part":
        yield* refused(of(1, 2), "a permit that drains is given away before its holder has left")
        yield* answers("broken", "renew", "Lost")
        yield* answers("broken", "release", "Released")
        return yield* end("living")
      // The waiter has died, and must not block others for ever.
      case "awaited":
        yield* shows("reader")
        return yield* end("reader")
      default:
        check(yield* isKept, `${key}: permits that are kept for a waiter are given to another caller`)
        yield* granted(() => callers["waiter"]!, "a waiter does not get the permits that were kept for it")
        return yield* end("living")
    }
  })
