/**
 * Short forms of a backend's operations, and assertions on its replies. The operations run on the clock of the test:
 * under `it.effect` no budget runs out until the test advances that clock, however slowly a real server answers.
 *
 * Workers beside a released version load this file, so it imports neither vitest nor any value from `src`.
 */
import { Duration, Effect, Option } from "effect"
import assert from "node:assert"
import type { Holder } from "../../../src/Holder.ts"
import type {
  Acquired,
  AcquireRequest,
  Held,
  LockBackend,
  Lost,
  ReleaseRequest,
  Renewed,
  RenewRequest
} from "../../../src/LockBackend.ts"
import type { LockBackendError } from "../../../src/LockError.ts"

type Backend = LockBackend["Service"]
type Answer<A> = Effect.Effect<A, LockBackendError>

/** What all operations send, unless a call changes it. */
export interface Defaults {
  readonly ttl: Duration.Input
  readonly budget: Duration.Input
  /** By default "k". */
  readonly key?: string | undefined
  /** By default the whole lock. */
  readonly part?: AcquireRequest["part"]
  /** By default false. */
  readonly willWait?: boolean | undefined
  /** By default, a release without a handle gives up an unanswered attempt. */
  readonly unanswered?: boolean | undefined
}

/** The fields in which a request differs from the defaults. A number is a time in milliseconds. */
export type Changes<Request> =
  { readonly ownerId?: never; readonly handle?: never } &
  {
    readonly [Name in Exclude<keyof Request, "ownerId" | "handle">]?:
      | (Name extends "ttl" | "budget" | "closedFor" ? Duration.Input : Request[Name])
      | undefined
  }

type Attempt<A> = (ownerId: string, changes?: Changes<AcquireRequest>) => Answer<A>
type Renewal<A> = (ownerId: string, handle: string, changes?: Changes<RenewRequest>) => Answer<A>

export interface Operations {
  readonly backend: Backend
  readonly tryAcquire: Attempt<Acquired | Held>
  /** An attempt that must be granted. */
  readonly acquire: Attempt<Acquired>
  /** An attempt that must be refused. */
  readonly expectRefusal: Attempt<Held>
  /** A waiter's attempt that must be refused. */
  readonly queue: Attempt<Held>
  /** An attempt, of whose reply only the tag matters. */
  readonly attemptOutcome: Attempt<"Acquired" | "Held">
  readonly renew: Renewal<Renewed | Lost>
  /** A renewal that returns "Renewed", or the reason why the lease is lost. */
  readonly renewalOutcome: Renewal<"Renewed" | Lost["reason"]>
  readonly release: (
    ownerId: string,
    handle?: string,
    changes?: Changes<ReleaseRequest>
  ) => Answer<"Released" | "NotHeld">
  readonly inspect: (changes?: Changes<Pick<AcquireRequest, "key" | "budget">>) => Answer<ReadonlyArray<Holder>>
  /** The owner id of the first holder. */
  readonly holder: Answer<string | undefined>
  /** The owner ids of all holders. */
  readonly holders: Answer<ReadonlyArray<string>>
  readonly breakLock: (ownerId: string, now: boolean) => Answer<"Draining" | "Broken" | "NotHeld">
  readonly awaitTurn: (ownerId: string, changes?: Changes<Pick<AcquireRequest, "key" | "part">>) => Answer<void>
  /** The same operations with other defaults, such as another key. */
  readonly with: (defaults: Partial<Defaults>) => Operations
}

/** Takes the defaults of one kind of server, and returns a function from a backend to its operations. */
export const operationsWith = (common: Defaults) => (backend: Backend, own?: Partial<Defaults>): Operations =>
  operationsOf(backend, { ...common, ...own })

export const granted = (reply: Acquired | Held): Acquired => {
  assert(reply._tag === "Acquired", reply._tag === "Held" ? `held by ${reply.holders[0]?.ownerId}` : "")
  return reply
}

export const refused = (reply: Acquired | Held): Held => {
  assert(reply._tag === "Held", "it was acquired")
  return reply
}

/** The fencing token of a reply that must be a grant. */
export const tokenOf = (reply: Acquired | Held): bigint => Option.getOrThrow(granted(reply).fencingToken)

/** The owner id of the first holder in a reply that must be a refusal. */
export const holderOf = (reply: Acquired | Held): string | undefined => refused(reply).holders[0]?.ownerId

/** The error of an effect that must fail. */
export const failureOf = <A, E, R>(self: Effect.Effect<A, E, R>): Effect.Effect<E, never, R> =>
  Effect.match(self, { onFailure: (error) => error, onSuccess: () => assert.fail("it succeeded") })

/** The reason of an operation that must fail. */
export const reasonOf = <A>(self: Answer<A>): Effect.Effect<LockBackendError["reason"]> =>
  Effect.map(failureOf(self), ({ reason }) => reason)

const operationsOf = (backend: Backend, defaults: Defaults): Operations => {
  const keyOf = (changes: Partial<Pick<Defaults, "key">>) => changes.key ?? defaults.key ?? "k"
  const partOf = (changes: Pick<Defaults, "part">) => "part" in changes ? changes.part : defaults.part
  const timeOf = (name: "ttl" | "budget", changes: Changes<Pick<AcquireRequest, "ttl" | "budget">>) =>
    Duration.fromInputUnsafe(changes[name] ?? defaults[name])
  const requestOf = (ownerId: string, changes: Changes<Pick<AcquireRequest, "key" | "part" | "budget">>) => ({
    key: keyOf(changes),
    ownerId,
    part: partOf(changes),
    budget: timeOf("budget", changes)
  })

  const tryAcquire: Operations["tryAcquire"] = (ownerId, changes = {}) =>
    backend.tryAcquire({
      ...changes,
      ...requestOf(ownerId, changes),
      ttl: timeOf("ttl", changes),
      metadata: changes.metadata ?? {},
      willWait: changes.willWait ?? defaults.willWait ?? false
    })
  const renew: Operations["renew"] = (ownerId, handle, changes = {}) =>
    backend.renew({ ...changes, ...requestOf(ownerId, changes), ttl: timeOf("ttl", changes), handle })
  const inspect: Operations["inspect"] = (changes = {}) =>
    backend.inspect({ key: keyOf(changes), budget: timeOf("budget", changes) })
  const holders = Effect.map(Effect.suspend(inspect), (all) => all.map(({ ownerId }) => ownerId))

  return {
    backend,
    tryAcquire,
    acquire: (ownerId, changes) => Effect.map(tryAcquire(ownerId, changes), granted),
    expectRefusal: (ownerId, changes) => Effect.map(tryAcquire(ownerId, changes), refused),
    queue: (ownerId, changes) => Effect.map(tryAcquire(ownerId, { willWait: true, ...changes }), refused),
    attemptOutcome: (ownerId, changes) => Effect.map(tryAcquire(ownerId, changes), ({ _tag }) => _tag),
    renew,
    renewalOutcome: (ownerId, handle, changes) =>
      Effect.map(renew(ownerId, handle, changes), (reply) => reply._tag === "Lost" ? reply.reason : reply._tag),
    release: (ownerId, handle, changes = {}) =>
      backend.release({
        ...changes,
        ...requestOf(ownerId, changes),
        handle: Option.fromUndefinedOr(handle),
        unanswered: changes.unanswered ?? defaults.unanswered ?? handle === undefined,
        closedFor: changes.closedFor === undefined ? undefined : Duration.fromInputUnsafe(changes.closedFor)
      }),
    inspect,
    holder: Effect.map(holders, ([first]) => first),
    holders,
    breakLock: (ownerId, now) => {
      assert(backend.break !== undefined, `${backend.name} has no break`)
      return backend.break({ key: keyOf({}), ownerId, now, budget: timeOf("budget", {}) })
    },
    awaitTurn: (ownerId, changes = {}) => {
      assert(backend.awaitTurn !== undefined, `${backend.name} has no awaitTurn`)
      return backend.awaitTurn({ key: keyOf(changes), ownerId, part: partOf(changes) })
    },
    with: (other) => operationsOf(backend, { ...defaults, ...other })
  }
}
