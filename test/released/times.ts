/** Changes the times in a server's data, so that it can be loaded long after it was saved. */
import type { Stored } from "../support/released/stores.ts"

/**
 * Moves all times forward by whole seconds. Times are dates, or milliseconds since 1970. In a database, the end of a
 * part or reservation is in microseconds, a queue entry's in seconds. Tokens are in microseconds too, and do not
 * move.
 */
export const moved = (stored: Stored, seconds: number): Stored => {
  const date = /(\d{4}-\d\d-\d\d)([ T])(\d\d:\d\d:\d\d)/g
  const later = (_: string, day: string, between: string, time: string) =>
    new Date(Date.parse(`${day}T${time}Z`) + seconds * 1000).toISOString().slice(0, 19).replace("T", between)
  return JSON.parse(
    JSON.stringify(stored)
      .replace(date, later)
      .replace(/(?<!\d)1[789]\d{11}(?!\d)/g, (millis) => String(Number(millis) + seconds * 1000))
      .replace(
        /(?<= (?:held|ends) 00)\d{16}|(?<='\|[\w%-]+ )\d{16}(?= \d+ \d+\|')/g,
        (micros) => String(Number(micros) + seconds * 1e6)
      )
      .replace(/(?<=%-0)\d{10}(?=-)/g, (until) => String(Number(until) + seconds))
  )
}

/** The whole seconds that have passed since a time in milliseconds. */
export const secondsSince = (at: number): number => Math.floor((Date.now() - at) / 1000)

/** A database ignores a reservation that lasts longer than 10 seconds. These statements write that of a lock again. */
export const reservationsIn = (stored: Stored, key: string): Stored =>
  stored.flatMap((item) => {
    const [, kept] = (typeof item === "string" && item.includes(`'${key}'`) && /('\|\S+ \d+ \d+ \d+\|')/.exec(item)) ||
      []
    return kept === undefined ? [] : [`UPDATE effect_lock SET kept = ${kept} WHERE name = '${key}'`]
  })
