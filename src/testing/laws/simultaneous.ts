/**
 * Helpers for laws with concurrent requests. They judge the answers before the failures. A failed request makes the
 * law run again, and the next run may not show a rare violation.
 */
import * as Deferred from "effect/Deferred"
import * as Duration from "effect/Duration"
import * as Effect from "effect/Effect"
import * as Result from "effect/Result"
import { Inconclusive, type Problem } from "../Law.ts"
import { drive } from "./drive.ts"
import { type Check, mayHaveExpired, type Probe } from "./probe.ts"

/** Sends the requests at once, and waits for all of them. `judge` sees the answers even if some requests failed. */
export const allAtOnce = <A>(
  requests: ReadonlyArray<Check<A>>,
  judge: (answers: ReadonlyArray<A>) => Check = () => Effect.void
): Check<ReadonlyArray<A>> =>
  Effect.gen(function*() {
    const results = yield* Effect.forEach(requests, Effect.result, { concurrency: "unbounded" })
    const answers = results.filter(Result.isSuccess).map(({ success }) => success)
    yield* judge(answers)
    const problems = results.filter(Result.isFailure).map(({ failure }) => failure)
    const violations = problems.filter(({ _tag }) => _tag === "LawViolation")
    // A violation with a cause is an error, which an outage can still excuse. One without is a wrong answer.
    const worst = violations.find(({ cause }) => cause === undefined) ?? violations[0] ?? problems[0]
    return worst === undefined ? answers : yield* worst
  })

/** The number of requests that may win a contest, and the words for a violation. */
export interface Rules {
  readonly maxWinners: number
  readonly expected: string
  readonly found?: (winners: number) => string
}

export interface Answer {
  readonly reply: { readonly _tag: string } | undefined
}

export const hasWon = ({ reply }: Answer): boolean => reply?._tag === "Acquired" || reply?._tag === "Renewed"

/** Sends competing requests for leases of `longTtl` at once, and returns their answers. */
export const contest = <A extends Answer>(
  probe: Probe,
  requests: ReadonlyArray<Check<A>>,
  { expected, found: describe = (winners) => `${winners} of ${requests.length} granted`, maxWinners }: Rules
): Check<ReadonlyArray<A>> =>
  Effect.gen(function*() {
    const earliestExpiry = (yield* probe.elapsed) + Duration.toMillis(probe.longTtl)
    const timed = requests.map((request) => Effect.all({ answer: request, at: probe.elapsed }))
    const answers = yield* allAtOnce(timed, (answers): Check => {
      const winners = answers.filter(({ answer }) => hasWon(answer))
      if (winners.length <= maxWinners) return Effect.void
      const found = describe(winners.length)
      // A winner proves nothing if its answer took so long that an earlier winner's lease may have expired.
      return winners.filter(({ at }) => at < earliestExpiry).length > maxWinners
        ? probe.fail(expected, found)
        : Effect.fail(new Inconclusive({ expected, found, because: mayHaveExpired, isLongLease: true }))
    })
    return answers.map(({ answer }) => answer)
  })

/**
 * Runs `environment.contenders` callers at once. Each must call `increment` once, under the lock. Fails as soon as two
 * increments overlap, or one has a fencing token that has not grown.
 */
export const countUnderLock = (
  probe: Probe,
  contender: (index: number, increment: (token?: bigint) => Effect.Effect<void>) => Check
): Check =>
  Effect.gen(function*() {
    const { contenders } = probe.environment
    let counter = 0
    let inside = 0
    let lastToken = -1n
    // A caller's own failure would have to wait for its release, and another caller's error could overtake it.
    const verdict = yield* Deferred.make<void, Problem>()
    const enter = (token: bigint | undefined): Check => {
      if (++inside > 1) return probe.fail("one caller inside at a time", `${inside} at once`)
      if (token === undefined) return Effect.void
      const hasGrown = token > lastToken
      lastToken = token
      return probe.expect(hasGrown, "fencing tokens that grow from holder to holder", "one that does not")
    }
    const increment = (token?: bigint): Effect.Effect<void> =>
      Effect.acquireUseRelease(
        Effect.catch(Effect.suspend(() => enter(token)), (violation) => Deferred.fail(verdict, violation)),
        Effect.fnUntraced(function*() {
          const read = counter
          yield* Effect.sleep(1)
          counter = read + 1
        }),
        () => Effect.sync(() => void inside--)
      )
    const callers = Array.from({ length: contenders }, (_, index) => contender(index, increment))
    const everybody = Effect.all(callers, { concurrency: "unbounded", discard: true })
    yield* Effect.forkIn(Deferred.into(everybody, verdict), probe.scope, { startImmediately: true })
    const limit = Duration.times(probe.longTtl, 0.75)
    yield* drive(probe, Deferred.await(verdict), limit, `${contenders} callers to be served`)
    yield* probe.expect(counter === contenders, `a count of ${contenders}`, `${counter}`)
  })
