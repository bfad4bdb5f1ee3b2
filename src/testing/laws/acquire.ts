/**
 * Helpers for the laws about leases: acquiring one, and checking how it was lost.
 */
import * as Effect from "effect/Effect"
import * as Exit from "effect/Exit"
import * as Option from "effect/Option"
import * as Scope from "effect/Scope"
import { type Lease, LockBackend, type LockLost, type LockOptions, withLock } from "../../index.ts"
import { Inconclusive } from "../Law.ts"
import { mustSucceed } from "./drive.ts"
import type { Check, Probe } from "./probe.ts"

type Service = LockBackend["Service"]

/** Runs `withLock` on the given backend, in the given scope. */
export const lockOn = (service: Service, key: string, options: LockOptions, scope: Scope.Scope) =>
  withLock(key, options).pipe(Scope.provide(scope), Effect.provideService(LockBackend, service))

/** Acquires a lease, which must be granted. By default its ttl outlasts the law. */
export const acquire = (
  probe: Probe,
  service: Service,
  key: string,
  scope: Scope.Scope,
  options: LockOptions = { ttl: probe.longTtl }
): Check<Lease> => mustSucceed(probe, lockOn(service, key, options, scope))

/** Whether the exit is a `LockLost` with this reason. */
export const hasLost = (exit: Exit.Exit<unknown, unknown>, reason: LockLost["reason"]): boolean => {
  const error = Exit.findErrorOption(exit)
  return Option.isSome(error) && isLost(error.value) && error.value.reason === reason
}

/** Expects the exit to be a `LockLost` with this reason. A lease that expired first is only inconclusive. */
export const expectLost = (probe: Probe, exit: Exit.Exit<unknown, unknown>, reason: LockLost["reason"]): Check => {
  if (reason !== "Expired" && hasLost(exit, "Expired")) {
    return Effect.fail(new Inconclusive({ expected: `LockLost(${reason})` }))
  }
  const error = Exit.findErrorOption(exit)
  const found = Option.isNone(error) ? "no failure" : String(error.value)
  return probe.expect(hasLost(exit, reason), `LockLost(${reason})`, found)
}

const isLost = (error: unknown): error is LockLost =>
  typeof error === "object" && error !== null && "_tag" in error && error._tag === "LockLost"
