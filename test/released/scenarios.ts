/** Scenarios of a deployment, in which two versions use one lock. */
import { Effect, Fiber, Option, type Scope } from "effect"
import { type Part, reader } from "../../src/internal/common/contract/parts.ts"
import type { Version } from "../support/released/versions.ts"

/** A version with a name for messages. */
export interface Named extends Version {
  readonly name: string
}

/** Runs a scenario and returns what went wrong. Two requests for `part` do not fit together. */
export type Scenario = (
  at: { readonly url: string; readonly ttl: number; readonly part?: Part | undefined },
  one: Named,
  other: Named
) => Effect.Effect<ReadonlyArray<string>, never, Scope.Scope>

export const longEnough = 240_000

export const keyOf = (key: string, part: Part | undefined): string => part === undefined ? key : `permits ${key}`

export const tokensGrow = (
  one: Named,
  before: { readonly token: string | undefined },
  other: Named,
  after: { readonly token: string | undefined }
): ReadonlyArray<string> =>
  before.token === undefined || after.token === undefined || BigInt(after.token) > BigInt(before.token) ? [] : [
    `${other.name} gives the token ${after.token} after ${before.token} of ${one.name}: a fence would refuse it`
  ]

/** The other version waits while the holder renews, and gets the lock after the release. */
const keepsLockOnce = ({ part, ttl, url }: Parameters<Scenario>[0], one: Named, other: Named) =>
  Effect.gen(function*() {
    const at = { url, part, key: keyOf(`held by ${one.name}`, part) }
    const first = yield* one.send("take", { ...at, ttl, wait: longEnough })
    let isReleasing = false
    // A takeover shows two holders only if the first lease is still trusted at that moment.
    const isTrusted = Effect.suspend(() =>
      isReleasing
        ? Effect.succeed(false)
        : Effect.map(one.send("state", at), (state) => state === "Held" || state === "InJeopardy")
    )
    const waiting = yield* Effect.forkScoped(
      Effect.zip(other.send("take", { ...at, ttl, wait: longEnough }), isTrusted)
    )
    yield* Effect.sleep(1.4 * first.ttl)
    const [shown, listed] = [yield* other.send("inspect", at), yield* other.send("list", at)]
    isReleasing = true
    const state = yield* one.send("give", at)
    const outcome = state === "Lost" ? yield* one.send("lost", at) : state
    const [second, hadTwoHolders] = yield* Fiber.join(waiting)
    yield* other.send("give", at)

    const wasLate = !hadTwoHolders && (outcome === "InJeopardy" || outcome === "Expired")
    const complaints: Array<string> = []
    if (hadTwoHolders) {
      complaints.push(`${other.name} takes the lock while ${one.name} holds and renews it: two holders`)
    }
    if (state !== "Held") {
      const cause = wasLate ? ": it was not renewed in time, so the machine may be overloaded" : ""
      complaints.push(
        `the lease of ${one.name} (ttl ${first.ttl} ms) was ${outcome} while ${other.name} waited${cause}`
      )
    }
    return { complaints, wasLate, first, second, shown, isListed: listed === "can't" || listed.includes(at.key) }
  })

/**
 * A try in which the holder could not renew in time proves nothing, so it is repeated with twice the ttl. The last try
 * always counts, and so does one with two holders, or in which the lease ends as `Taken` or `Gone`.
 */
export const keepsLock = (at: Parameters<Scenario>[0], one: Named, other: Named): ReturnType<typeof keepsLockOnce> =>
  Effect.flatMap(
    keepsLockOnce(at, one, other),
    (seen) =>
      seen.wasLate && seen.first.ttl < 40_000
        ? keepsLock({ ...at, ttl: 2 * seen.first.ttl }, one, other)
        : Effect.succeed(seen)
  )

export const excludes: Scenario = (at, one, other) =>
  Effect.map(keepsLock(at, one, other), ({ complaints, first, isListed, second, shown }) => {
    const isShown = shown.some(({ ownerId }) => ownerId === first.ownerId)
    return [
      ...complaints,
      ...(isShown ? [] : [`${other.name} does not show that ${one.name} has the lock`]),
      ...(isListed ? [] : [`${other.name} does not list the lock that ${one.name} has`]),
      ...tokensGrow(one, first, other, second)
    ]
  })

export const breaks: Scenario = ({ part, ttl, url }, one, other) =>
  Effect.gen(function*() {
    const at = { url, part, key: keyOf(`broken by ${other.name}`, part) }
    const complaints: Array<string> = []
    for (const now of [false, true]) {
      const { ownerId } = yield* one.send("take", { ...at, ttl, wait: longEnough })
      const lost = yield* Effect.forkScoped(one.send("lost", at))
      yield* other.send("break", { ...at, ownerId, now })
      yield* other.send("take", { ...at, ttl, wait: longEnough })
      const reason = yield* Effect.timeoutOption(Fiber.join(lost), longEnough)
      if (Option.isNone(reason)) complaints.push(`${one.name} does not notice that ${other.name} has broken its lock`)
      yield* one.send("give", at)
      yield* other.send("give", at)
    }
    return complaints
  })

/** Parts of both versions hold together, and count against one limit. */
export const shares: Scenario = ({ url }, one, other) =>
  Effect.gen(function*() {
    const at = { url, key: `shared by ${one.name}` }
    const held = { ...at, ttl: longEnough, wait: longEnough }
    const complaints: Array<string> = []
    const refused = (part: Part | undefined, what: string) =>
      Effect.forEach([one, other], ({ send, name }) =>
        Effect.map(
          send("verb", { ...at, verb: "tryAcquire", ownerId: crypto.randomUUID(), part }),
          ({ said }) => said === "Held" || complaints.push(`${name} grants ${what}`)
        ))
    const together = (first: Part | "reader", second: Part | "reader", further: Part, what: string) =>
      Effect.gen(function*() {
        const leases = [
          yield* one.send("take", { ...held, part: first }),
          yield* other.send("take", { ...held, part: second })
        ]
        complaints.push(...tokensGrow(one, leases[0]!, other, leases[1]!))
        yield* refused(further, what)
        yield* refused(undefined, "the whole lock beside parts")
        for (const { send, name } of [one, other]) {
          const shown = (yield* send("inspect", at)).map(({ ownerId }) => ownerId)
          if (shown.length !== 2 || leases.some(({ ownerId }) => !shown.includes(ownerId))) {
            complaints.push(`${name} does not show the parts of both versions`)
          }
        }
        yield* one.send("give", at)
        yield* refused(undefined, `the whole lock after ${one.name} has released only its own part`)
        yield* other.send("give", at)
      })
    yield* together(
      { permits: 2, limit: 3 },
      { permits: 1, limit: 3 },
      { permits: 1, limit: 3 },
      "a fourth of 3 permits"
    )
    yield* together("reader", "reader", { permits: 1, limit: 2 }, "a permit of 2 beside two readers")
    yield* one.send("take", held)
    yield* refused(reader, "a read lock beside a writer")
    yield* one.send("give", at)
    return complaints
  })

/** Schedules a job in both versions for the same tick. If one of them is too late for it, tries a later tick. */
export const schedule = (url: string, name: string, both: ReadonlyArray<Version>, lead = 1000): Effect.Effect<string> =>
  Effect.gen(function*() {
    const at = { url, key: `${name} ${lead}` }
    const due = 1000 * Math.ceil(((yield* Effect.sync(Date.now)) + lead) / 1000)
    const answers = yield* Effect.forEach(both, ({ send }) => send("schedule", { ...at, due }), { concurrency: 2 })
    if (answers.every(({ isInTime }) => isInTime)) return at.key
    yield* Effect.forEach(both, ({ send }) => send("end", { ...at, how: "stop" }))
    return yield* schedule(url, name, both, 2 * lead)
  })

/**
 * One of the two versions runs a tick. On a backend with cooldowns the other stands by: it takes over a run that is
 * stopped, but not one that has finished.
 */
export const ticks = (how: "finish" | "stop"): Scenario => ({ url }, one, other) =>
  Effect.gen(function*() {
    const { close } = yield* one.send("can", { url })
    const at = { url, key: yield* schedule(url, `job that ${one.name} may ${how}`, [one, other]) }
    const outcomes = yield* Effect.forEach([one, other], ({ send }) => Effect.forkScoped(send("outcome", at)))
    if (!close) {
      const both = yield* Effect.forEach(outcomes, Fiber.join)
      yield* Effect.forEach([one, other], ({ send }) => send("end", { ...at, how }))
      return both[0] === both[1] ? [`${one.name} ${both[0]} the tick, and so does ${other.name}`] : []
    }
    const index = yield* Effect.raceAll(outcomes.map((fiber, index) => Effect.as(Fiber.join(fiber), index)))
    const [first, second] = index === 0 ? [one, other] : [other, one]
    const [begun, standby] = [outcomes[index]!, outcomes[1 - index]!]
    if ((yield* Fiber.join(begun)) === "skips") return [`${first.name} does not stand by for ${second.name}`]
    // Gives the standby time to start wrongly. The scenario also passes if it has not asked for the lock by then.
    const early = yield* Effect.timeoutOption(Fiber.join(standby), "2 seconds")
    if (Option.isSome(early)) return [`${second.name} ${early.value} the tick while ${first.name} runs it`]
    yield* first.send("end", { ...at, how })
    const outcome = yield* Fiber.join(standby)
    yield* second.send("end", { ...at, how: "finish" })
    if (how === "stop") return outcome === "runs" ? [] : [`${second.name} does not take over from ${first.name}`]
    return outcome === "skips" ? [] : [`${second.name} runs a tick that ${first.name} has finished`]
  })
