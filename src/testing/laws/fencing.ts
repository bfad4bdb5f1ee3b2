/**
 * Laws about fencing tokens, which must grow strictly with each grant of a key.
 */
import * as Duration from "effect/Duration"
import * as Effect from "effect/Effect"
import * as Exit from "effect/Exit"
import * as Option from "effect/Option"
import type { Law, LawViolation } from "../Law.ts"
import { law } from "./law.ts"
import { type Check, type Grant, isUnanswered, type Probe } from "./probe.ts"
import * as needs from "./requirements.ts"

export const fencing: ReadonlyArray<Law> = [
  law(
    "fencing/over-releases",
    "tokens grow across acquire and release, whichever instance asks",
    function*(probe) {
      const key = yield* probe.freshKey
      const { acquisitions } = probe.environment
      let last = -1n
      for (let round = 0; round < acquisitions; round++) {
        const service = round % 2 === 0 ? probe.first : probe.second
        const grant = yield* probe.grant(service, key)
        last = yield* expectLargerToken(probe, last, grant, `grant ${round + 1} of ${acquisitions}`)
        yield* probe.expectReleased(service, grant)
      }
    },
    needs.tokens
  ),

  law("fencing/over-expiry", "tokens grow across expiry and takeover", function*(probe) {
    const key = yield* probe.freshKey
    const old = yield* probe.grant(probe.first, key, { ttl: probe.ttl })
    yield* probe.pass(probe.ttl)
    const next = yield* probe.grantWithinSlack(probe.second, key, { ttl: probe.ttl }, "its ttl has passed")
    yield* expectLargerToken(probe, tokenOf(old), next, "the lock was taken over")
    yield* probe.pass(probe.ttl)
    const again = yield* probe.grantWithinSlack(
      probe.first,
      key,
      { ownerId: old.ownerId },
      "its ttl has passed, and this owner id was never released"
    )
    yield* expectLargerToken(probe, tokenOf(next), again, "the same owner id holds it again")
  }, needs.tokens),

  law(
    "fencing/over-idle-time",
    "tokens grow even after the lock was unused for a while",
    function*(probe) {
      const key = yield* probe.freshKey
      const old = yield* probe.grant(probe.first, key, { ttl: probe.ttl })
      yield* probe.expectReleased(probe.first, old)
      yield* probe.pass(probe.ttl)
      yield* probe.pass(probe.environment.expirySlack)
      yield* expectLargerToken(probe, tokenOf(old), yield* probe.grant(probe.second, key), "the lock was idle")
    },
    needs.tokens
  ),

  law(
    "fencing/not-by-refusal",
    "a holder keeps its token while others are refused and while it renews",
    function*(probe) {
      const key = yield* probe.freshKey
      const grant = yield* probe.grant(probe.first, key)
      yield* probe.expectRefused(probe.second, key)
      yield* probe.expectRenewed(probe.first, grant, "it is held")
      const shownToken = (yield* probe.inspect(probe.second, key))[0]?.fencingToken ?? Option.none()
      if (Option.isNone(shownToken)) return
      yield* probe.expect(shownToken.value === tokenOf(grant), `token ${tokenOf(grant)}`, `token ${shownToken.value}`)
    },
    needs.tokens
  ),

  law(
    "fencing/over-a-rewind",
    "after the server is restored to an earlier state, an instance only gets tokens above those it has seen",
    function*(probe) {
      const { rewind = Effect.succeed(Effect.void) } = probe.environment
      const key = yield* probe.freshKey
      yield* probe.expectReleased(probe.first, yield* probe.grant(probe.first, key))
      const restore = yield* rewind
      let last = -1n
      for (let round = 0; round < 3; round++) {
        const grant = yield* probe.grant(probe.first, key)
        last = yield* expectLargerToken(probe, last, grant, "nothing was restored yet")
        yield* probe.expectReleased(probe.first, grant)
      }
      yield* restore
      // From here on, no step may be `Inconclusive`. A new run of the law would begin on the restored server, where a
      // correct backend may refuse every lock.
      for (let round = 0; round < 6; round++) {
        const ownerId = yield* probe.freshOwnerId
        // After the restore, the backend may refuse or fail the attempt. Only a grant with an old token breaks the law.
        const exit = yield* Effect.exit(probe.attempt(probe.first, key, { ownerId }))
        if (Exit.isSuccess(exit) && exit.value.reply._tag === "Acquired") {
          last = yield* expectLargerToken(
            probe,
            last,
            { token: exit.value.reply.fencingToken },
            "the server was restored"
          )
        }
        yield* releaseAfterRestore(probe, key, ownerId)
      }
    },
    needs.rewind
  ),

  law(
    "fencing/none",
    "a backend that declares no tokens returns none, rather than numbers that may repeat",
    function*(probe) {
      const { token } = yield* probe.grant(probe.first, yield* probe.freshKey)
      yield* probe.expect(Option.isNone(token), "no fencing token", String(Option.getOrUndefined(token)))
    },
    needs.noTokens
  )
]

const maxReleases = 5

/** Releases an owner id, and repeats an unanswered request with twice the time limit, as a new run of the law would. */
const releaseAfterRestore = Effect.fnUntraced(
  function*(probe: Probe, key: string, ownerId: string): Effect.fn.Return<void, LawViolation> {
    for (let sent = 1;; sent++) {
      const budget = Duration.times(probe.environment.budget, 2 ** (sent - 1))
      const request = { key, ownerId, handle: Option.none(), unanswered: true, budget }
      const result = yield* Effect.result(probe.first.release(request))
      if (result._tag === "Success") return
      const error = result.failure
      if (sent === maxReleases || !(isUnanswered(error) || error.isRetryable)) {
        // The violation has no `cause`, because with one, an outage would make the law run again.
        return yield* probe.fail("an answer from the restored server", error.message)
      }
    }
  }
)

/** The token of a grant, or -1 if it has none. */
export const tokenOf = (grant: Pick<Grant, "token">): bigint => Option.getOrElse(grant.token, () => -1n)

/**
 * Returns the grant's token, and expects it to be at least `last + tokensPerGrant`. `last` is the previous grant's
 * token, or -1 if there was none. Each grant reserves `tokensPerGrant` consecutive tokens.
 */
export const expectLargerToken = (
  probe: Probe,
  last: bigint,
  grant: Pick<Grant, "token">,
  when: string
): Check<bigint> => {
  const token = tokenOf(grant)
  const { tokensPerGrant = 1 } = probe.first.capabilities
  const lastReserved = last < 0n ? last : last + BigInt(tokensPerGrant - 1)
  return Effect.as(
    probe.expect(
      token > lastReserved && token >= 0n,
      `a fencing token above ${lastReserved} (${when})`,
      Option.isNone(grant.token) ? "no fencing token" : `${token}`
    ),
    token
  )
}
