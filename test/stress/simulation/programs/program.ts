/**
 * A program that uses locks, as data, and as the text that a user would have written. Times are milliseconds.
 */
import { type Part, reader, whole } from "../../../../src/internal/common/contract/parts.ts"

export interface Options {
  readonly ttl?: number
  readonly wait?: number
  readonly renewEvery?: number | false
  readonly maxHold?: number
  readonly restFor?: number
  readonly handOver?: number | false
  readonly awaitRelease?: boolean
}

/** What is asked for. Only `all` and `any` have several keys, in their order, and only `permits` has a `part`. */
export interface LockRequest {
  readonly what: "lock" | "read" | "permits" | "all" | "any"
  readonly keys: ReadonlyArray<string>
  readonly part?: Part
  readonly ifAvailable: boolean
  readonly options: Options
  /** A guard of `effect-lock/promises`, which Effect code calls, and whose work runs Effect code. */
  readonly isPromise?: boolean
}

export type Wrapper =
  | "Effect.scoped"
  | "Lock.scoped"
  | "Lock.stopOnLoss of Effect.scoped"
  | "Lock.guardStream"
  | "Lock.detached"
  | "lease.guard"
  | "Effect.ignore"
  | "Lock.tryPromise of runPromise"
  | "2,000 nested Lock.scoped"

/**
 * `Work` takes `cleanup` more if it is interrupted. `Take` acquires into the innermost scope. `Release`, `Give`,
 * `lease.guard` and `Lock.guardStream` mean the last lease that was taken so, and is still held and not given away.
 * `Give` forks a worker that releases it after `millis`.
 * `Outlive` forks endless work under its `lease.guard`, outside any scope.
 * A step that has no such scope or lease is left out.
 */
export type Step =
  | { readonly _tag: "Work"; readonly millis: number; readonly cleanup: number }
  | { readonly _tag: "Fail" }
  | { readonly _tag: "Take"; readonly ask: LockRequest }
  | { readonly _tag: "Release" }
  | { readonly _tag: "Give"; readonly millis: number }
  | { readonly _tag: "Outlive"; readonly cleanup: number }
  | { readonly _tag: "Guard"; readonly ask: LockRequest; readonly body: ReadonlyArray<Step> }
  | { readonly _tag: "Wrap"; readonly wrapper: Wrapper; readonly body: ReadonlyArray<Step> }

export interface Caller {
  readonly process: number
  readonly startAt: number
  readonly interruptAt?: number
  readonly body: ReadonlyArray<Step>
}

/** A lost reply is that to the next such request; `write` is one to a store of records. */
export type Event =
  | { readonly _tag: "Break"; readonly at: number; readonly key: string; readonly now: boolean }
  | {
    readonly _tag: "LostReply"
    readonly at: number
    readonly process: number
    readonly operation: "acquire" | "renew" | "release" | "write"
    readonly as: "hang" | "reset"
  }
  | { readonly _tag: "Outage"; readonly at: number; readonly process: number; readonly millis: number }
  | { readonly _tag: "Close"; readonly at: number; readonly process: number }

export interface Program {
  /** Of the jitter, and of the order in which fibers run. */
  readonly seed: number
  readonly backend: "memory" | "records"
  /** Of every layer. */
  readonly defaults: { readonly ttl: number; readonly handOver: number | false }
  /** How long a request takes. */
  readonly latency: number
  /** How likely a fiber is made to yield at an operation. */
  readonly disorder: number
  readonly callers: ReadonlyArray<Caller>
  readonly events: ReadonlyArray<Event>
  /** How many operations each process sends at once; 0 for all. */
  readonly connections: number
  /** Each process's wall clock steps forward and back by this much, at any moment. A busy process sees the same. */
  readonly clockStep: number
}

export const allKeys: ReadonlyArray<string> = ["a", "b", "c"]

export const partOf = ({ ask }: { readonly ask: LockRequest }): Part =>
  ask.part ?? (ask.what === "read" ? reader : whole)

export const textOf = ({ callers, events, ...setting }: Program): string =>
  [
    plain(setting),
    ...callers.flatMap(({ body, ...caller }, index) => [`caller ${index} ${plain(caller)}:`, ...linesOf(body)]),
    ...events.map(({ _tag, ...event }) => `${_tag} ${plain(event)}`)
  ].join("\n")

/** The call of the public function, without the effect that it guards. */
export const callOf = (
  { ifAvailable, isPromise, keys, options, part, what }: LockRequest,
  isGuard: boolean
): string => {
  const given = Object.keys(options).length === 0 ? "" : `, ${plain(options)}`
  const suffix = ifAvailable ? "IfAvailable" : ""
  if (isPromise) {
    const all = { ...options, ...part, ...what === "read" ? { mode: "shared" } : {} }
    return `locks.withLock${suffix}(${JSON.stringify(keys.length === 1 ? keys[0] : keys)}, ${plain(all)})`
  }
  if (what === "permits") {
    const method = isGuard ? `withPermits${suffix}` : "takeScoped"
    return `Permits.make("${keys[0]}", ${part!.limit}${given}).${method}(${part!.permits})`
  }
  const [take, guard] = {
    lock: ["withLock", "guard"],
    read: ["withReadLock", "guardRead"],
    all: ["withLocks", "guardAll"],
    any: ["withLockOfAny"]
  }[what]
  return `Lock.${isGuard ? guard : take}${suffix}(${JSON.stringify(keys.length === 1 ? keys[0] : keys)}${given})`
}

const linesOf = (body: ReadonlyArray<Step>): ReadonlyArray<string> =>
  body.flatMap((step) => {
    switch (step._tag) {
      case "Work":
        return [`work for ${step.millis}${step.cleanup === 0 ? "" : `, with a finalizer of ${step.cleanup}`}`]
      case "Fail":
        return ["fail"]
      case "Take":
        return [callOf(step.ask, false)]
      case "Release":
        return ["lease.release"]
      case "Give":
        return [`a worker runs lease.release after ${step.millis}`]
      case "Outlive":
        return [`a detached fiber works under lease.guard, with a finalizer of ${step.cleanup}`]
      default:
        return [`${step._tag === "Guard" ? callOf(step.ask, true) : step.wrapper}:`, ...linesOf(step.body)]
    }
  }).map((line) => `  ${line}`)

const plain = (value: object): string => JSON.stringify(value).replaceAll("\"", "").replaceAll(/([,:])/g, "$1 ")
