/**
 * Marks a clock as a wrapper of another, so that the in-memory backend treats the two as the same clock.
 */
import type * as Clock from "effect/Clock"

/** The property in which a clock that wraps another clock stores that inner clock. */
export const wrappedClock: unique symbol = Symbol.for("effect-lock/wrappedClock")

/** The clock that `clock` wraps, or else `clock` itself. */
export const unwrapClock = (clock: Clock.Clock): Clock.Clock => Reflect.get(clock, wrappedClock) ?? clock
