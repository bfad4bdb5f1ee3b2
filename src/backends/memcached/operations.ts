/**
 * The backend operations on memcached.
 */
import type * as Duration from "effect/Duration"
import * as Effect from "effect/Effect"
import * as Option from "effect/Option"
import type * as LockBackend from "../../LockBackend.ts"
import { closedBy } from "../../LockBackend.ts"
import { type BackendReason, Misconfigured, Protocol } from "../../LockError.ts"
import { heldByUnknown } from "../support/heldByUnknown.ts"
import * as Commands from "./commands.ts"
import * as Record from "./record.ts"
import * as ReplyParser from "./replyParser.ts"

/** One try to take a lock. */
export const tryAcquire = (
  self: Commands.Locks,
  request: LockBackend.AcquireRequest
): Effect.Effect<LockBackend.Acquired | LockBackend.Held, BackendReason> =>
  Commands.withItem(self, request, (item) => {
    const expiry = Record.expiryOf(request.ttl)
    if (expiry > Record.longestExpiry) return Effect.fail(tooLong)
    const { key, metadata, ownerId, ttl } = request

    const acquired = (grant: string, text: string, cas: string): LockBackend.Acquired => ({
      _tag: "Acquired",
      fencingToken: Option.none(),
      handle: Record.encodeHandle({ session: item.session.id, cas, expiry, grant, ownerId, text }),
      grantedTtl: ttl
    })

    const judge = (seen: Commands.Seen, steps: number): Effect.Effect<Outcome, BackendReason> => {
      if (seen._tag === "Foreign") return Effect.fail(foreign)
      if (seen._tag === "Nothing") return steps > 0 ? take(steps - 1) : Effect.succeed(heldByUnknown)
      if (seen._tag === "Claim") return steps > 0 ? readAgain(steps) : Effect.succeed(heldByUnknown)
      const { cas, record, remaining, text } = seen
      const { grant } = record
      const held: Outcome = { _tag: "Held", holders: [Record.holderOf(record, remaining)], retryAfter: remaining }
      if (record.ownerId !== ownerId || record.draining === true) return Effect.succeed(held)
      return Effect.flatMap(Commands.extend(item, { text, grant, cas }, expiry), (now) => {
        if (typeof now === "object") return Effect.succeed(acquired(grant, text, now.cas))
        if (now === "Draining") return Effect.succeed(held)
        return steps > 0 ? read(steps - 1) : Effect.succeed(heldByUnknown)
      })
    }

    const read = (steps: number): Effect.Effect<Outcome, BackendReason> =>
      Effect.flatMap(Commands.read(item), (seen) => judge(seen, steps))

    // The claim will be filled in a moment, perhaps by this very owner id. Each pause is twice the last, and all of
    // them together are shorter than one request's timeout.
    const readAgain = (steps: number): Effect.Effect<Outcome, BackendReason> =>
      Effect.andThen(Effect.sleep(item.timeout / 2 ** steps), read(steps - 1))

    // One command if the server can't refuse the record. Otherwise, claim the name first.
    const take = (steps: number): Effect.Effect<Outcome, BackendReason> => {
      const since = self.connection.clock.currentTimeMillisUnsafe()
      const grant = `${self.connection.id}.${++self.grants}`
      const text = Record.encodeRecord({ v: 1, namespace: self.namespace, key, ownerId, grant, since, metadata })
      const write = (condition: string) =>
        Effect.flatMap(
          Commands.set(item, text, `T${expiry} ${condition} c`),
          (answer): Effect.Effect<Outcome, BackendReason> => {
            const code = ReplyParser.codeOf(answer)
            if (code === "NS" || code === "EX" || code === "NF") return read(steps)
            return code === "HD"
              ? Effect.map(Commands.casOf(answer), (cas) => acquired(grant, text, cas))
              : Commands.refused(item, answer)
          }
        )
      return Commands.isSureToStore(item, text)
        ? write("ME")
        : Effect.flatMap(
          Commands.claim(item),
          (seen) => seen._tag === "Claim" && seen.isOurs ? write(`MS C${seen.cas}`) : judge(seen, steps)
        )
    }

    return take(Commands.maxSteps)
  })

/** Resets the ttl, if the grant still holds the lock. */
export const renew = (
  self: Commands.Locks,
  request: LockBackend.RenewRequest
): Effect.Effect<LockBackend.Renewed | LockBackend.Lost, BackendReason> =>
  Commands.withItem(self, request, (item) => {
    const handle = Record.decodeHandle(request.handle, request.ownerId)
    const expiry = Math.max(Record.expiryOf(request.ttl), handle?.expiry ?? 0)
    if (expiry > Record.longestExpiry) return Effect.fail(tooLong)

    const read = (steps: number): Effect.Effect<LockBackend.Renewed | LockBackend.Lost, BackendReason> =>
      Effect.flatMap(Commands.read(item), (seen) => {
        if (seen._tag === "Nothing") return Effect.succeed(gone)
        if (seen._tag !== "Lock" || seen.record.ownerId !== request.ownerId) return Effect.succeed(taken)
        const { cas, record } = seen
        if (record.grant !== handle?.grant || record.draining === true) return Effect.succeed(gone)
        return steps > 0 ? keep({ ...handle, cas }, steps) : Effect.fail(ReplyParser.keepsChanging)
      })

    const keep = (
      known: Record.Handle,
      steps: number
    ): Effect.Effect<LockBackend.Renewed | LockBackend.Lost, BackendReason> =>
      Effect.flatMap(Commands.extend(item, known, expiry), (now) => {
        if (now === "Changed") return read(steps - 1)
        if (typeof now === "string") return Effect.succeed(gone)
        return Effect.succeed({
          _tag: "Renewed",
          handle: Record.encodeHandle({ ...known, session: item.session.id, cas: now.cas, expiry }),
          grantedTtl: request.ttl
        })
      })

    return handle?.session === item.session.id ? keep(handle, Commands.maxSteps) : read(Commands.maxSteps)
  })

/** Removes the lock, if the grant (or, without a handle, the owner id) holds it. */
export const release = (
  self: Commands.Locks,
  request: LockBackend.ReleaseRequest
): Effect.Effect<"Released" | "NotHeld", BackendReason> =>
  Commands.withItem(self, request, (item) => {
    const handle = Option.map(request.handle, (text) => Record.decodeHandle(text, request.ownerId))
    const isOf = (ownerId: string) => ({ record }: Commands.Found) =>
      record.ownerId === ownerId && (Option.isNone(handle) || record.grant === handle.value?.grant)
    const isOurs = isOf(request.ownerId)
    const known = Option.getOrUndefined(handle)
    const { closedFor } = request
    if (closedFor !== undefined) return close(item, isOurs, isOf(closedBy(request.ownerId)), Record.expiryOf(closedFor))
    return Effect.map(
      Commands.removeIf(item, isOurs, known?.session === item.session.id ? known.cas : undefined),
      (removed) => removed ? "Released" : "NotHeld"
    )
  })

/** The current holder. */
export const inspect = (
  self: Commands.Locks,
  request: { readonly key: string; readonly budget: Duration.Duration }
): Effect.Effect<ReadonlyArray<LockBackend.Held["holders"][number]>, BackendReason> =>
  Commands.withItem(self, request, (item) =>
    Effect.flatMap(Commands.readToShow(item), (seen) => {
      if (seen._tag === "Foreign") return Effect.fail(foreign)
      return Effect.succeed(seen._tag === "Lock" ? [Record.holderOf(seen.record, seen.remaining)] : [])
    }))

/** Removes another holder's lock, or marks it as draining so that its renewals fail. */
export const breakLock = (
  self: Commands.Locks,
  request: LockBackend.BreakRequest
): Effect.Effect<"Draining" | "Broken" | "NotHeld", BackendReason> =>
  Commands.withItem(self, request, (item) => {
    const isTheirs = ({ record }: Commands.Found) => record.ownerId === request.ownerId
    if (request.now) {
      return Effect.map(Commands.removeIf(item, isTheirs, undefined), (removed) => removed ? "Broken" : "NotHeld")
    }
    const drain = (steps: number): Effect.Effect<"Draining" | "NotHeld", BackendReason> =>
      Effect.flatMap(Commands.readWithMark(item), (seen) => {
        if (seen._tag !== "Lock" || !isTheirs(seen)) return Effect.succeed("NotHeld")
        if (seen.record.draining === true) return Effect.succeed("Draining")
        if (steps === 0) return Effect.fail(ReplyParser.keepsChanging)
        return Effect.flatMap(
          Commands.drain(item, seen),
          (now) => now === "Changed" ? drain(steps - 1) : Effect.succeed(now)
        )
      })
    return drain(Commands.maxSteps)
  })

// -----------------------------------------------------------------------------
// internal
// -----------------------------------------------------------------------------

type Outcome = LockBackend.Acquired | LockBackend.Held

// A repeated request finds the lock already closed, and does not extend the cooldown.
const close = (
  item: Commands.Item,
  isOurs: (found: Commands.Found) => boolean,
  isClosed: (found: Commands.Found) => boolean,
  expiry: number,
  steps = Commands.maxSteps
): Effect.Effect<"Released" | "NotHeld", BackendReason> =>
  Effect.flatMap(Commands.readWithMark(item), (seen) => {
    if (seen._tag !== "Lock") return Effect.succeed("NotHeld")
    if (!isOurs(seen)) return Effect.succeed(isClosed(seen) ? "Released" : "NotHeld")
    if (steps === 0) return Effect.fail(ReplyParser.keepsChanging)
    return Effect.flatMap(
      Commands.close(item, seen, expiry),
      (isDone) => isDone ? Effect.succeed("Released") : close(item, isOurs, isClosed, expiry, steps - 1)
    )
  })

const gone: LockBackend.Lost = { _tag: "Lost", reason: "Gone" }
const taken: LockBackend.Lost = { _tag: "Lost", reason: "Taken" }

const tooLong = new Misconfigured({ detail: "memcached reads an expiry above 30 days as a date: choose a shorter ttl" })
const foreign = new Protocol({
  detail: "the item under the lock's name is not a lock of this version of effect-lock: remove it, "
    + "or choose another namespace"
})
