/**
 * Builds a `Law`, a conformance test for backends, from the generator function that checks it.
 */
import * as Effect from "effect/Effect"
import * as Scope from "effect/Scope"
import { LockBackendError } from "../../LockError.ts"
import { elapsed, type Law, LawEnvironment, LawViolation, OnExcused, type Problem, Supervisor } from "../Law.ts"
import { unlessOutage } from "./drive.ts"
import { Probe, type Scale } from "./probe.ts"

/**
 * Makes a law. If `body` fails with `Inconclusive`, the law reports this and retries up to four times, doubling its
 * time limits each time.
 */
export const law = (
  id: string,
  claim: string,
  body: (probe: Probe) => Generator<Effect.Effect<unknown, Problem>, void, never>,
  inapplicable: Law["inapplicable"] = () => undefined
): Law => {
  const runWithRetries = (
    environment: LawEnvironment["Service"],
    scale: Scale,
    leftOver: Set<string>
  ): Effect.Effect<void, LawViolation> =>
    Effect.catchTag(
      Effect.scopedWith(Effect.fnUntraced(function*(scope) {
        const probe = new Probe(id, environment, scope, scale, leftOver, yield* elapsed)
        const supervisor = yield* Supervisor
        yield* Scope.addFinalizer(scope, Effect.suspend(() => probe.cleanUp))
        yield* probe.excusingExpiredLongLeases(Effect.gen(() => body(probe))).pipe(
          // A server that is stopping or starting can answer with any error.
          Effect.catchIf(
            ({ cause }) => cause instanceof LockBackendError,
            (problem) => unlessOutage(probe, Effect.fail(problem))
          ),
          Effect.tapErrorTag("LawViolation", (violation) => Effect.sync(() => supervisor?.onViolation(violation)))
        )
      })),
      "Inconclusive",
      ({ because, cause, expected, found, isLongLease }) => {
        // Double `longTtl` only if a lease with that ttl has expired, because doubling may exceed a backend's maximum.
        const doubled = { short: scale.short * 2, long: isLongLease ? scale.long * 2 : scale.long }
        const runNumber = Math.log2(scale.short) + 1
        const message =
          `law ${id} is excused in run ${runNumber}, because ${because}: expected ${expected}; found ${found}`
        const again = scale.short < 16 ? runWithRetries(environment, doubled, leftOver) : Effect.fail(
          new LawViolation({
            law: id,
            expected,
            found: `no result in ${runNumber} runs, because the machine or the server is too slow or unreachable. `
              + `The last run found ${found}`,
            ...(cause === undefined ? {} : { cause })
          })
        )
        return Effect.andThen(Effect.flatMap(OnExcused, (notify) => notify(message)), again)
      }
    )
  const check = Effect.flatMap(
    LawEnvironment,
    (environment) => runWithRetries(environment, { short: 1, long: 1 }, new Set())
  )
  return { id, claim, inapplicable, check }
}
