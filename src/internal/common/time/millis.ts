/**
 * Durations as milliseconds.
 */
import * as Duration from "effect/Duration"

/** A cheaper `Duration.toMillis`. In Effect 4.2, the original allocates an object and three functions on each call. */
export const millisOf = (duration: Duration.Duration): number =>
  duration.value._tag === "Millis" ? duration.value.millis : Duration.toMillis(duration)
