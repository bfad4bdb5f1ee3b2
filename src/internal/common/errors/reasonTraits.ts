/**
 * Facts about a backend failure that its public fields don't carry. The code that translates a driver's error adds a
 * trait to the reason, so that no other code depends on the wording of a message.
 */
import type { BackendReason } from "../../../LockError.ts"
import { sharedByCopies } from "../copies/copies.ts"

export type Trait =
  /** The request timed out behind many others of this process, so it is not logged as a server outage. */
  | "behindBurst"
  /** The server is up, but has lost writes. Waiting for the reason's `retryAfter` uses up no `outageBudget`. */
  | "restartGuard"
  /** The reason is `Unreachable` because a connection or a login has timed out. */
  | "connectTimeout"
  /** The message already advises ioredis's option `socketTimeout`. */
  | "socketTimeoutAdvice"
  /** The Redis server lacks the command INFO, or the user may not run it. */
  | "infoRefused"
  /** The Redis server lacks a command that a Sentinel lacks too. */
  | "mayBeSentinel"
  /** A Kubernetes API server has found no Role that allows the request. */
  | "roleMissing"
  /** An AWS service answered `AccessDenied`. */
  | "accessDenied"
  /** A SQL server said that it is read-only, without failing a statement. */
  | "readOnly"
  /** The client's TLS settings could not be read, or its certificate and key are unusable. */
  | "unusableTls"
  /** None of the authorities that the client trusts has signed the server's certificate. */
  | "unknownAuthority"
  /** The server refused the client's certificate, or requires one. */
  | "clientCertificateRefused"

/** Adds `trait` to `reason`, and returns that reason. */
export const withTrait = <R extends BackendReason>(reason: R, trait: Trait): R => {
  traits.set(reason, [...traitsOf(reason), trait])
  return reason
}

export const hasTrait = (reason: BackendReason, trait: Trait): boolean => traitsOf(reason).includes(trait)

/** Gives a new reason the traits of the reasons that it copies or summarizes. */
export const withTraitsOf = <R extends BackendReason>(sources: ReadonlyArray<BackendReason>, reason: R): R =>
  sources.flatMap(traitsOf).reduce<R>(withTrait, reason)

const traits = /* @__PURE__ */ sharedByCopies("reasonMarks", () => new WeakMap())

const traitsOf = (reason: BackendReason): ReadonlyArray<Trait> =>
  traits.get(reason) as ReadonlyArray<Trait> | undefined ?? []
