/**
 * Translates the values that the core returns.
 */
import type * as DateTime4 from "effect/DateTime"
import * as Duration4 from "effect/Duration"
import * as Option4 from "effect/Option"
import * as DateTime from "effect3/DateTime"
import * as Duration from "effect3/Duration"
import * as Option from "effect3/Option"
import type * as Core from "../../../src/index.ts"
import type { Holder } from "../Holder.ts"

export const optionOf = <A>(option: Option4.Option<A>): Option.Option<A> =>
  Option4.isSome(option) ? Option.some(option.value) : Option.none()

export const timeOf = (time: DateTime4.Utc): DateTime.Utc => DateTime.unsafeFromDate(new Date(time.epochMilliseconds))

export const durationOf = (duration: Duration4.Duration): Duration.Duration =>
  Duration.millis(Duration4.toMillis(duration))

/** Keeps the hidden methods that print a holder. Without them, `JSON.stringify` would throw at the token. */
export const holderOf = (holder: Core.Holder.Holder): Holder =>
  Object.assign(Object.create(Object.prototype, Object.getOwnPropertyDescriptors(holder)), {
    since: Option.map(optionOf(holder.since), timeOf),
    remaining: Option.map(optionOf(holder.remaining), durationOf),
    fencingToken: optionOf(holder.fencingToken)
  })
