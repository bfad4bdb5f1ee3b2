/** The record `clock` of the five stores, against which a version checks the age of a lock. A part of `records.ts`. */
import { Effect } from "effect"
import type { Store, Stored } from "../support/released/stores.ts"
import type { Version } from "../support/released/versions.ts"
import { maxTries } from "./partRecords.ts"

/** The records that are a namespace's `clock`, as texts. */
const clocksIn = (stored: Stored): ReadonlyArray<string> =>
  stored.map((item) => JSON.stringify(item)).filter((text) => text.includes(`n-app/clock"`))

/** Lets a version check an age: a backend that has never seen the lock inspects it until its lease has expired. */
export const checkAnAge = ({ send }: Version, { url }: Store): Effect.Effect<void> =>
  Effect.gen(function*() {
    const key = "overdue"
    yield* send("verb", { url, key, verb: "tryAcquire", ownerId: "overdue-by", ttl: 1000 })
    // Another URL makes another backend.
    for (
      let triesRemaining = maxTries;
      (yield* send("inspect", { url: `${url}&ttl=61s`, key })).length > 0;
      triesRemaining--
    ) {
      if (triesRemaining === 0) throw new Error(`${url}: a lease does not expire`)
      yield* Effect.sleep("200 millis")
    }
  })

/** Lets a version use the record that another has left, and returns what went wrong. */
export const complaintsAboutClock = (version: Version, store: Store): Effect.Effect<ReadonlyArray<string>> =>
  Effect.gen(function*() {
    const [before] = clocksIn(yield* store.read)
    const listed = yield* version.send("list", { url: store.url })
    yield* checkAnAge(version, store)
    const [after] = clocksIn(yield* store.read)
    return [
      ...listed !== "can't" && listed.includes("") ? ["clock: it is listed as a lock"] : [],
      ...after === undefined || after === before ? ["clock: an age is checked without a new write to this record"] : []
    ]
  })
