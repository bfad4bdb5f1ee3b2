/**
 * Parses abbreviated durations such as `30s` or `7d`, which URLs, the command line and `effect-lock/promises` accept.
 */

/** A time such as `1.5h`, split into its number and its unit. */
export interface ShortTime {
  /** The number as it was written, so that each caller can apply its own limits. */
  readonly count: string
  /** The unit's name in Effect's `Duration`, and the number of milliseconds in one unit. */
  readonly unit: { readonly name: string; readonly millis: number }
}

/** Parses a decimal number that is directly followed by a unit; `undefined` for any other text. */
export const parseShortTime = (text: string): ShortTime | undefined => {
  const [, count = "", suffix = ""] = /^(\d+(?:\.\d+)?)([a-z]+)$/.exec(text) ?? []
  const unit = units.get(suffix)
  return unit && { count, unit }
}

// -----------------------------------------------------------------------------
// internal
// -----------------------------------------------------------------------------

const units: ReadonlyMap<string, ShortTime["unit"]> = new Map([
  ["ms", { name: "millis", millis: 1 }],
  ["s", { name: "seconds", millis: 1000 }],
  ["m", { name: "minutes", millis: 60_000 }],
  ["h", { name: "hours", millis: 3_600_000 }],
  ["d", { name: "days", millis: 86_400_000 }]
])
