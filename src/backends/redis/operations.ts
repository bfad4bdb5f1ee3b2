/**
 * The backend operations on one server or cluster: what each sends, and what the answers mean.
 */
import * as Clock from "effect/Clock"
import * as Context from "effect/Context"
import * as Duration from "effect/Duration"
import * as Effect from "effect/Effect"
import * as Option from "effect/Option"
import * as Scope from "effect/Scope"
import type { Holder } from "../../Holder.ts"
import { shared } from "../../internal/contract/parts.ts"
import { monotonicOf } from "../../Lease.ts"
import type * as LockBackend from "../../LockBackend.ts"
import type { BackendReason } from "../../LockError.ts"
import { heldByUnknown } from "../support/heldByUnknown.ts"
import { reportingUnanswered } from "../support/retryOnDeadConnection.ts"
import type { RedisClient, RedisScript } from "./client.ts"
import { renewOnCluster } from "./clusterRenewal.ts"
import { foreignData, notUnderstood } from "./errors.ts"
import { escapeOwner, type Names } from "./keys.ts"
import { inspectParts } from "./partScripts.ts"
import { noChannels, QueueRights } from "./queueRights.ts"
import { holderOf, isShared, withPart } from "./record.ts"
import { Reservations } from "./reservations.ts"
import { withRetry } from "./retry.ts"
import {
  keysOf,
  maxQueueSteps,
  millis,
  type ScriptSet,
  scriptsFor,
  sendBreak,
  sendClose,
  sendRelease,
  wakeRemaining
} from "./scriptCalls.ts"
import { integerOf } from "./scriptReply.ts"
import * as Scripts from "./scripts.ts"
import type { ServerCheck } from "./serverCheck.ts"
import { Inbox } from "./wakeUps.ts"
import { runWaking } from "./wakingScript.ts"

/** The state that the operations share. */
export interface Locks {
  readonly client: RedisClient
  readonly names: Names
  readonly check: ServerCheck
  readonly queues: QueueRights
  /** Absent on a cluster, whose waiters poll. */
  readonly inbox: Inbox | undefined
  /** Only on a cluster, in place of the queue. */
  readonly reservations: Reservations | undefined
  /** The layer's scope. Background work ends with it. */
  readonly scope: Scope.Scope
}

/** Opens nothing yet: the first command connects. */
export const make = (
  client: RedisClient,
  names: Names,
  check: ServerCheck,
  context: Context.Context<Scope.Scope>
): Locks => {
  const clock = Context.get(context, Clock.Clock)
  const queues = new QueueRights(client, names.channels, clock)
  const decline = (owner: string, fence: string, record: string, isPart: boolean) => {
    const key = names.keyOf(record)
    const server = { client, names, queues }
    // Release only this grant, and only if it is unclaimed: the owner id may have got a new grant since.
    return key === undefined
      ? Effect.void
      : Effect.ignore(sendRelease(server, scriptsFor(isPart), key, owner, `${fence}w`, "", false, declineTimeout))
  }
  return {
    client,
    names,
    check,
    queues,
    inbox: client.kind === "cluster" ? undefined : new Inbox(client, names.channels, context, decline),
    reservations: client.kind === "cluster" ? new Reservations(client, names, clock) : undefined,
    scope: Context.get(context, Scope.Scope)
  }
}

// Declining only saves time: an unclaimed reservation soon expires by itself.
const declineTimeout = Duration.millis(Scripts.reservedFor)

// -----------------------------------------------------------------------------
// operations
// -----------------------------------------------------------------------------

export const tryAcquire = (
  self: Locks,
  request: LockBackend.AcquireRequest
): Effect.Effect<LockBackend.Acquired | LockBackend.Held, BackendReason> =>
  reportingUnanswered((onUnknown) => {
    const run = (budget: Duration.Duration) =>
      self.queues.use(budget, (channels, budget) => attempt(self, request, channels, budget, onUnknown))
    const ask = (budget: Duration.Duration) => {
      if (self.check.isDone) return run(budget)
      const third = thirdOf(budget)
      return Effect.flatMap(self.check.run(third), () => run(Duration.times(third, 2)))
    }
    // A waiter that must subscribe first needs several requests. It gets no retry here, because it asks again anyway.
    return request.willWait && self.inbox?.isOpen === false
      ? ask(request.budget)
      : withRetry(self.client, request.budget, ask, onUnknown)
  })

// At most three requests in a row, within `budget` in total.
const attempt = (
  self: Locks,
  request: LockBackend.AcquireRequest,
  channels: string,
  budget: Duration.Duration,
  onUnknown: () => void
): Effect.Effect<LockBackend.Acquired | LockBackend.Held, BackendReason> => {
  const { inbox } = self
  const send = (inbox: Inbox | undefined, timeout: Duration.Duration) =>
    sendAcquire(self, request, inbox, channels, timeout, onUnknown)
  if (!request.willWait || inbox === undefined || channels === noChannels) return send(undefined, budget)
  if (inbox.isOpen) return send(inbox, budget)
  // Most locks are free, so subscribe only after a refusal.
  const third = thirdOf(budget)
  return Effect.flatMap(send(undefined, third), (reply) => {
    if (reply._tag === "Acquired") return Effect.succeed(reply)
    return Effect.matchEffect(within(inbox.open, third), {
      onSuccess: (opened) => opened ? send(inbox, third) : Effect.succeed(reply),
      // Without a place in the queue the waiter polls. Its next try subscribes again.
      onFailure: () => Effect.succeed(reply)
    })
  })
}

const thirdOf = (budget: Duration.Duration) => Duration.millis(Math.floor(Duration.toMillis(budget) / 3))

const within = <E>(self: Effect.Effect<void, E>, timeout: Duration.Duration): Effect.Effect<boolean, E> =>
  Effect.timeoutOrElse(Effect.as(self, true), { duration: timeout, orElse: () => Effect.succeed(false) })

const sendAcquire = (
  self: Locks,
  request: LockBackend.AcquireRequest,
  inbox: Inbox | undefined,
  channels: string,
  timeout: Duration.Duration,
  onUnknown: () => void,
  asked = 1
): Effect.Effect<LockBackend.Acquired | LockBackend.Held, BackendReason> => {
  const { key, ownerId, part } = request
  const scripts = scriptsFor(part !== undefined)
  const owner = escapeOwner(ownerId)
  const ttl = millis(request.ttl)
  const metadata = part === undefined ? textOf(request.metadata) : withPart(part, textOf(request.metadata))
  if (inbox === undefined) self.inbox?.forget(owner)
  const resends = self.client.resends()
  const member = inbox === undefined ? "" : inbox.enter(owner, ttl, metadata)
  const { reservations } = self
  const until = reservations === undefined ? 0 : monotonicOf(reservations.clock) + Duration.toMillis(timeout)
  const args = [owner, ttl, metadata, member, channels]
  return Effect.flatMap(
    reservations?.attempt(request, args, timeout) ??
      runWaking(self.client, scripts.acquire, keysOf(self.names, key, owner), args, timeout),
    (answer): Effect.Effect<LockBackend.Acquired | LockBackend.Held, BackendReason> => {
      if (!Array.isArray(answer)) return notUnderstood(self.client)
      if (self.client.resends() !== resends) onUnknown()
      const [verdict, second, third, fourth, soonest] = answer
      const granted = integerOf(verdict)
      if (granted === 2) {
        if (asked >= maxQueueSteps) return Effect.succeed(heldByUnknown)
        const next = sendAcquire(self, request, inbox, channels, timeout, onUnknown, asked + 1)
        // The first repetition sets the deadline for all later ones. The next try continues with the rest of the queue.
        return asked > 1 ? next : Effect.timeoutOrElse(next, {
          duration: Duration.times(timeout, 0.1),
          orElse: () => Effect.succeed(heldByUnknown)
        })
      }
      if (granted === 0 && integerOf(second) !== undefined) {
        const refusal = refusalOf(third, second, soonest)
        if (integerOf(fourth) === 1) inbox?.deaf(owner)
        else inbox?.refused(owner, isShared(third) || refusal.holders[0]?.part !== undefined)
        return reservations?.refused(request, answer, refusal, until) ?? Effect.succeed(refusal)
      }
      if (granted !== 1 || !isFence(second)) return notUnderstood(self.client)
      if (integerOf(third) === 1) self.inbox?.claimed(owner, second)
      const degraded = self.queues.problem ?? self.inbox?.problem
      self.inbox?.delete(owner)
      reservations?.granted(ownerId)
      const acquired: LockBackend.Acquired = {
        _tag: "Acquired",
        fencingToken: Option.some(BigInt(second)),
        handle: second,
        grantedTtl: request.ttl,
        degraded
      }
      return integerOf(fourth) === 1
        ? Effect.as(wakeRemaining(self, scripts, key, request.budget), acquired)
        : Effect.succeed(acquired)
    }
  )
}

// Most locks of a program have the same metadata.
const texts = new WeakMap<object, string>()

const textOf = (metadata: LockBackend.AcquireRequest["metadata"]): string => {
  const known = texts.get(metadata)
  if (known !== undefined) return known
  const text = JSON.stringify(metadata)
  texts.set(metadata, text)
  return text
}

// A part may fit when the first holder's lease ends. The whole lock is free only when the last one ends.
const refusalOf = (record: unknown, left: unknown, soonest: unknown): LockBackend.Held => {
  const holder = holderOf(record, left)
  if (holder === undefined) return heldByUnknown
  const millis = integerOf(soonest) ?? -1
  const retryAfter = millis >= 0 ? Option.some(Duration.millis(millis)) : holder.remaining
  return { _tag: "Held", holders: [holder], retryAfter }
}

export const renew = (
  self: Locks,
  request: LockBackend.RenewRequest
): Effect.Effect<LockBackend.Renewed | LockBackend.Lost, BackendReason> =>
  Effect.suspend(() => {
    const { client, names, reservations } = self
    const owner = escapeOwner(request.ownerId)
    const { fence, record } = names.keysOf(request.key)
    return Effect.flatMap(
      reservations !== undefined ? renewOnCluster(self, reservations.clock, request) : client.run(
        scriptsFor(request.part !== undefined).renew,
        [record, fence],
        [owner, request.handle, millis(request.ttl)],
        request.budget
      ),
      (answer): Effect.Effect<LockBackend.Renewed | LockBackend.Lost, BackendReason> => {
        switch (integerOf(answer)) {
          case 1:
            return Effect.succeed({ _tag: "Renewed", handle: request.handle, grantedTtl: request.ttl })
          case 0:
            return Effect.succeed({ _tag: "Lost", reason: "Gone" })
          case -1:
            return Effect.succeed({ _tag: "Lost", reason: "Taken" })
          default:
            return notUnderstood(client)
        }
      }
    )
  })

export const release = (
  self: Locks,
  request: LockBackend.ReleaseRequest
): Effect.Effect<"Released" | "NotHeld", BackendReason> =>
  Effect.suspend(() => {
    const owner = escapeOwner(request.ownerId)
    const which = Option.isSome(request.handle) ? request.handle.value : ""
    const member = self.inbox?.leave(owner)
    const { budget, closedFor, key, part, unanswered } = request
    // The plain script lets nobody in while parts are held.
    const scripts = scriptsFor(part !== undefined || (member !== undefined && self.inbox!.waitsBehindParts(owner)))
    const answered = Effect.flatMap(
      closedFor === undefined
        ? sendRelease(self, scripts, key, owner, which, member ?? "", unanswered, budget)
        : sendClose(self, key, owner, which, closedFor, unanswered, budget),
      (answer) => {
        const code = integerOf(answer) ?? -1
        const reply = released[code]
        if (reply === undefined) return notUnderstood(self.client)
        return code < 2 ? Effect.succeed(reply) : Effect.as(wakeRemaining(self, scripts, key, budget), reply)
      }
    )
    if (self.reservations !== undefined) return self.reservations.leaving(request, answered)
    // Forget the waiter even if the release failed. If it is still queued, its wake-up will be declined.
    return member === undefined ? answered : Effect.ensuring(answered, Effect.sync(() => self.inbox?.delete(owner)))
  })

/** Reads the record, and the parts in a second request if there are any. */
export const inspect = (
  self: Locks,
  key: string,
  timeout: Duration.Duration
): Effect.Effect<ReadonlyArray<Holder>, BackendReason> => {
  const { client, names } = self
  const { queue, record } = names.keysOf(key)
  // The queue is declared for a cluster: see `clusterScripts.ts`.
  const parts = (timeout: Duration.Duration) => read(client, inspectParts, [record, queue], timeout)
  return Effect.flatMap(
    inspectRecord(self, key, timeout),
    (holders) =>
      holders[0]?.ownerId === shared
        ? unlessMoving(client, timeout, parts, () => Effect.succeed(holders))
        : Effect.succeed(holders)
  )
}

/** Reads only the record, in which one holder stands for all parts. That works while its slot moves. */
export const inspectRecord = (
  { client, names }: Locks,
  key: string,
  timeout: Duration.Duration
): Effect.Effect<ReadonlyArray<Holder>, BackendReason> =>
  read(client, Scripts.inspect, [names.keysOf(key).record], timeout)

/**
 * A cluster refuses a read of several keys while their slot moves. Then `orElse` gets the rest of the time. ioredis
 * retries such a read, so the refusal can arrive as any error that is retryable.
 */
export const unlessMoving = <A>(
  { kind }: RedisClient,
  timeout: Duration.Duration,
  ask: (timeout: Duration.Duration) => Effect.Effect<A, BackendReason>,
  orElse: (timeout: Duration.Duration) => Effect.Effect<A, BackendReason>
): Effect.Effect<A, BackendReason> => {
  if (kind !== "cluster") return ask(timeout)
  const third = thirdOf(timeout)
  return Effect.catchIf(ask(Duration.times(third, 2)), ({ isRetryable }) => isRetryable, () => orElse(third))
}

const read = (client: RedisClient, script: RedisScript, keys: ReadonlyArray<string>, timeout: Duration.Duration) =>
  Effect.flatMap(
    Effect.suspend(() => withRetry(client, timeout, (timeout) => client.run(script, keys, [], timeout))),
    (answer) => holdersOf(client, answer)
  )

/** The record does not name the holders of parts. So if it is not this owner's, try the parts next. */
export const breakLock = (
  self: Locks,
  request: LockBackend.BreakRequest
): Effect.Effect<"Draining" | "Broken" | "NotHeld", BackendReason> =>
  Effect.flatMap(
    breakWith(self, scriptsFor(false), request),
    (reply) => reply === "NotHeld" ? breakWith(self, scriptsFor(true), request) : Effect.succeed(reply)
  )

const breakWith = (
  self: Locks,
  scripts: ScriptSet,
  request: LockBackend.BreakRequest
): Effect.Effect<"Draining" | "Broken" | "NotHeld", BackendReason> =>
  Effect.flatMap(Effect.suspend(() => sendBreak(self, scripts, request)), (answer) => {
    const code = integerOf(answer) ?? -1
    const reply = broken[code]
    if (reply === undefined) return notUnderstood(self.client)
    return code < 3
      ? Effect.succeed(reply)
      : Effect.as(wakeRemaining(self, scripts, request.key, request.budget), reply)
  })

const released = ["NotHeld", "Released", "NotHeld", "Released"] as const
const broken = ["NotHeld", "Draining", "Broken", "Broken"] as const

// -----------------------------------------------------------------------------
// answers
// -----------------------------------------------------------------------------

const isFence = (text: unknown): text is string => typeof text === "string" && /^\d{1,19}$/.test(text)

/** The answer alternates between values and their remaining times. */
export const holdersOf = (
  client: RedisClient,
  answer: unknown
): Effect.Effect<ReadonlyArray<Holder>, BackendReason> => {
  if (!Array.isArray(answer)) return notUnderstood(client)
  const holders: Array<Holder> = []
  for (let at = 0; at === 0 || at < answer.length; at += 2) {
    const holder = holderOf(answer[at], answer[at + 1])
    if (holder !== undefined) holders.push(holder)
    else if (answer[at] !== null) return Effect.fail(foreignData(client.endpoint))
  }
  return Effect.succeed(holders)
}
