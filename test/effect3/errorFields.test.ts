/**
 * A new field of an error needs a decision: give it to both packages, or add it to `onlyOnEffect4`. The types show that
 * a field is declared, and the samples show that the translation fills it in.
 */
import type { Cause } from "effect"
import { Duration, Option } from "effect"
import type { Cause as Cause3 } from "effect3"
import { expect, expectTypeOf, it } from "vitest"
import type * as Bridge from "../../effect3/src/index.ts"
import { translated } from "../../effect3/src/internal/causes.ts"
import * as Core from "../../src/index.ts"

const onlyOnEffect4 = {
  LockContended: ["detail", "waited"],
  LockBackendError: ["key", "operation", "outcome"],
  LockLost: ["detail"],
  InvalidLockRequest: ["allowed", "received"],
  JobOverran: [],
  JobUnhealthy: [],
  LeaderUnhealthy: [],
  LockUnhealthy: [],
  /** The `reason` of a `LockBackendError`. */
  reason: ["after", "detail", "haveWorked", "isRetryable", "outcome", "retryAfter"]
} as const

type ErrorsOf<Module extends typeof Core | typeof Bridge> = InstanceType<
  | Module["LockContended" | "LockBackendError" | "LockLost" | "InvalidLockRequest"]
  | Module["Job"]["JobOverran" | "JobUnhealthy"]
  | Module["Leader"]["LeaderUnhealthy"]
  | Module["Lock"]["LockUnhealthy"]
>
type Inherited = keyof Cause.YieldableError | keyof Cause3.YieldableError | symbol | "toJSON"
type FieldsOf<E> = E extends unknown ? Exclude<keyof E, Inherited> & string : never
type Paths<E extends { readonly _tag: string }> = E extends unknown ? `${E["_tag"]}.${FieldsOf<E>}` : never
type AllFields<E extends { readonly _tag: string }> =
  | Paths<E>
  | (E extends { readonly _tag: "LockBackendError"; readonly reason: infer R } ? `reason.${FieldsOf<R>}` : never)

type OnEffect4 = AllFields<ErrorsOf<typeof Core>>
type OnEffect3 = AllFields<ErrorsOf<typeof Bridge>>
type Exceptions = typeof onlyOnEffect4
type Excepted = { [Name in keyof Exceptions]: `${Name}.${Exceptions[Name][number]}` }[keyof Exceptions]

expectTypeOf<Exclude<OnEffect4, OnEffect3>>().toEqualTypeOf<Excepted>()
expectTypeOf<Exclude<OnEffect3, OnEffect4>>().toBeNever()

const key = "k"
const detail = "the server is busy"
const cause = new Error("of the driver")
const time = Duration.seconds(1)
const reason = new Core.Throttled({ detail, cause, retryAfter: Option.none() })

/** Each sample has all of its optional fields. */
const samples = [
  new Core.LockContended({ key, reason: "WaitOver", attempts: 1, waited: time, holders: [], detail, heldHere: true }),
  new Core.LockBackendError({ backend: "redis", operation: "acquire", key, reason }),
  new Core.LockLost({ key, ownerId: "a", reason: "Expired", detail, cause }),
  new Core.InvalidLockRequest({ field: "ttl", received: "0", allowed: "a positive duration" }),
  new Core.Job.JobOverran({ key, atMostFor: time })
]

/** The fields of the error's Schema, and the getters of its class. */
const fieldsOf = (error: Error): ReadonlyArray<string> => [
  ...Object.keys(Reflect.get(error.constructor, "fields")),
  ...Object.entries(Object.getOwnPropertyDescriptors(Object.getPrototypeOf(error)))
    .flatMap(([name, descriptor]) => "get" in descriptor ? [name] : [])
]

it.for(samples)("the translation of $_tag keeps its fields, apart from those left out on purpose", (sample) => {
  const lackedBy = (error: object) => fieldsOf(sample).filter((field) => Reflect.get(error, field) === undefined).sort()
  expect(lackedBy(sample)).toEqual([])
  expect(lackedBy(translated(sample)!)).toEqual(onlyOnEffect4[sample._tag])
})
