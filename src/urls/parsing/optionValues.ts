/**
 * Parses the values of a URL's options.
 */
import * as Duration from "effect/Duration"
import * as Redacted from "effect/Redacted"
import { parseShortTime } from "../../internal/contract/timeUnits.ts"
import { isAbsolutePath } from "./localPaths.ts"

/**
 * The type of an option.
 *
 * An array lists the allowed words. `milliseconds` and `seconds` are durations that also accept a bare number in that
 * unit. An `Unsupported` object marks an option that only other clients support.
 */
export type Kind =
  | "text"
  | "duration"
  | "milliseconds"
  | "seconds"
  | "number"
  | "count"
  | "port"
  | "host or folder"
  | "boolean"
  | "path"
  | "path or system"
  | "secret"
  | "http"
  | ReadonlyArray<string>
  | "ignored"
  | Unsupported

/**
 * A URL option that only other clients support. It is refused with the advice in `instead`. But if its value equals
 * `ignoredValue`, it is accepted and ignored.
 */
export interface Unsupported {
  readonly instead: string
  readonly ignoredValue?: string
}

/** A parsed value. */
export type Value = string | boolean | Duration.Duration | Redacted.Redacted<string>

/** Parses an option's value. For an invalid value, returns `{ allowed }`, which describes the valid ones. */
export const valueOf = (
  kind: Exclude<Kind, "ignored" | Unsupported>,
  value: string
): Value | { readonly allowed: string } => {
  if (typeof kind !== "string") {
    const word = kind.find((word) => word.toLowerCase() === value.toLowerCase())
    return word ?? { allowed: kind.join(" or ") }
  }
  switch (kind) {
    case "boolean":
      return value === "true" || (value !== "false" && { allowed: "true or false" })
    case "duration":
      return durationOf(value) ?? { allowed: "a duration with its unit, such as 500ms, 30s or 5m, and more than 0" }
    case "milliseconds":
      return durationOf(/^\d+$/.test(value) ? `${value}ms` : value)
        ?? { allowed: "a duration such as 500ms or 5s, or milliseconds" }
    case "seconds":
      if (/^0+$/.test(value)) return Duration.infinity
      return durationOf(/^\d+$/.test(value) ? `${value}s` : value)
        ?? { allowed: "a duration such as 500ms or 5s, or seconds; 0 for no limit" }
    case "number":
      return /^\d{1,4}$/.test(value) ? value : { allowed: "a whole number" }
    case "count":
      return /^[1-9]\d{0,3}$/.test(value) ? value : { allowed: "1 to 9999" }
    case "port":
      return /^\d{1,5}$/.test(value) && Number(value) > 0 && Number(value) < 65_536 ? value : { allowed: "1 to 65535" }
    case "host or folder":
      return /^(\/.+|[^\s/,]+)$/.test(value) ? value : { allowed: "one host, or the directory of a socket" }
    case "path":
      return isAbsolutePath(value) ? value : { allowed: "an absolute path" }
    case "path or system":
      return isAbsolutePath(value) || value === "system" ? value : { allowed: "an absolute path, or system" }
    case "http":
      return /^https?:\/\/[^@\s]+$/.test(value) ? value : { allowed: "an http: or https: URL without a password" }
    case "secret":
      return value === "" ? { allowed: "non-empty" } : Redacted.make(value)
    case "text":
      return value === "" ? { allowed: "non-empty" } : value
  }
}

/** Formats a value for a URL that may be shown. Secrets are masked. */
export const shownValue = (value: Value): string => {
  if (Redacted.isRedacted(value)) return "***"
  if (!Duration.isDuration(value)) return encodeURIComponent(String(value))
  return Duration.isFinite(value) ? `${Duration.toMillis(value)}ms` : "0"
}

/** Parses a positive duration such as `500ms`, `30s`, `5m`, `1h` or `7d`. No other units are accepted. */
export const durationOf = (text: string): Duration.Duration | undefined => {
  const time = parseShortTime(text)
  if (time === undefined || !/^\d{1,9}(\.\d{1,3})?$/.test(time.count)) return undefined
  const millis = Number(time.count) * time.unit.millis
  return millis > 0 ? Duration.millis(millis) : undefined
}
