/**
 * Laws about the `status` operation. A backend need not list waiters, but if it returns a list, none may be missing.
 */
import * as Duration from "effect/Duration"
import * as Option from "effect/Option"
import { isSamePart, type Part, whole } from "../../internal/common/contract/parts.ts"
import type { StatusReply } from "../../LockBackend.ts"
import type { Waiter } from "../../Status.ts"
import type { Law } from "../Law.ts"
import { describeHolders } from "./format.ts"
import { law } from "./law.ts"
import type { Check, Probe } from "./probe.ts"
import * as needs from "./requirements.ts"

const statusLaw = (
  id: string,
  claim: string,
  body: Parameters<typeof law>[2],
  need: Law["inapplicable"] = () => undefined
): Law => law(`status/${id}`, claim, body, (environment) => needs.status(environment) ?? need(environment))

export const status: ReadonlyArray<Law> = [
  statusLaw("holder", "status shows the holder, invents no waiter, and changes nothing", function*(probe) {
    const key = yield* probe.freshKey
    yield* expectHolders(probe, yield* statusOf(probe, key), [], "it is free")
    const grant = yield* probe.grant(probe.first, key)
    yield* probe.expectRefused(probe.second, key)
    const held = yield* statusOf(probe, key)
    yield* expectHolders(probe, held, [grant.ownerId], "it holds the lock")
    yield* expectNoWaiter(probe, held, "the refused caller does not wait")
    yield* probe.expectReleased(probe.first, yield* probe.expectRenewed(probe.first, grant, "only its status was read"))
    yield* expectHolders(probe, yield* statusOf(probe, key), [], "it was released")
  }),

  statusLaw("waiter", "status shows a waiter with the part that it asked for, until it gives up", function*(probe) {
    yield* waitsAndLeaves(probe, undefined, undefined)
  }),

  statusLaw("parts", "status shows the holders of parts, and the part that a waiter asked for", function*(probe) {
    yield* waitsAndLeaves(probe, { permits: 2, limit: 3 }, { permits: 3, limit: 3 })
  }, needs.parts),

  statusLaw("draining", "status and inspect show that a holder is draining", function*(probe) {
    const key = yield* probe.freshKey
    const { ownerId } = yield* probe.grant(probe.first, key)
    for (const expected of [false, true]) {
      const shown = [...(yield* statusOf(probe, key)).holders, ...yield* probe.inspect(probe.second, key)]
      const found = shown.map(({ draining = false }) => draining).join(" and ")
      yield* probe.expect(found === `${expected} and ${expected}`, `draining is ${expected} in both`, found)
      yield* probe.expectReply(probe.second.break!({ key, ownerId, now: false, budget: probe.environment.budget }))
    }
  }, needs.draining)
]

// The most tries to make a waiter appear in the status. One may not be enough: on a slow machine, the backend may fail
// to queue the waiter, or drop it before the status is read.
const maxRounds = 10

function* waitsAndLeaves(probe: Probe, held: Part | undefined, wanted: Part | undefined) {
  const key = yield* probe.freshKey
  const grant = yield* probe.grant(probe.first, key, {
    ttl: Duration.times(probe.longTtl, 5),
    ...held && { part: held }
  })
  for (let round = 1;; round++) {
    const { ownerId } = yield* probe.addWaiter(probe.second, key, wanted && { part: wanted })
    const reply = yield* statusOf(probe, key)
    yield* expectHolders(probe, reply, [grant.ownerId], "the other caller waits")
    yield* probe.expect(isSamePart(reply.holders[0]?.part, held), "the holder's part", describeHolders(reply.holders))
    const isExpectedWaiter = (waiter: Waiter) =>
      waiter.ownerId === ownerId && Option.toArray(waiter.part).every((part) => isSamePart(part, wanted ?? whole))
    yield* probe.expect(
      waitersOf(reply).every(isExpectedWaiter),
      `no waiter but ${ownerId}, with its own part`,
      describe(reply)
    )
    const listed = reply.waiters?.length
    yield* probe.expect(reply.waiting === undefined || reply.waiting === listed, `waiting: ${listed}`, describe(reply))
    yield* probe.release(probe.second, key, ownerId, Option.none(), false)
    yield* expectNoWaiter(probe, yield* statusOf(probe, key), "it has given up")
    if (listed === undefined || waitersOf(reply).length > 0) return
    yield* probe.expect(round < maxRounds, `the waiter ${ownerId}, or no list of waiters`, describe(reply))
  }
}

const statusOf = (probe: Probe, key: string): Check<StatusReply> =>
  probe.expectReply(probe.second.status!({ key, budget: probe.environment.budget }))

const waitersOf = ({ reservation, waiters = [] }: StatusReply): ReadonlyArray<Waiter> =>
  reservation === undefined ? waiters : [...waiters, reservation]

const describe = (reply: StatusReply): string =>
  `waiting: ${reply.waiting}, named: ${
    JSON.stringify(waitersOf(reply).map(({ ownerId, part }) => [ownerId, Option.getOrNull(part)]))
  }`

const expectHolders = (probe: Probe, { holders }: StatusReply, ownerIds: ReadonlyArray<string>, why: string): Check =>
  probe.expect(
    holders.map(({ ownerId }) => ownerId).join() === ownerIds.join(),
    `${ownerIds.length === 0 ? "no holder" : `the holder ${ownerIds.join()}`} (${why})`,
    describeHolders(holders)
  )

const expectNoWaiter = (probe: Probe, reply: StatusReply, why: string): Check =>
  probe.expect(waitersOf(reply).length === 0 && (reply.waiting ?? 0) === 0, `no waiter (${why})`, describe(reply))
