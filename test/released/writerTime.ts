/** The writer's time in a lock on Cloud Storage, which shows that it expired long ago. A part of `records.ts`. */
import { Effect } from "effect"
import type { Store, Stored } from "../support/released/stores.ts"
import type { Version } from "../support/released/versions.ts"
import { moved, secondsSince } from "./times.ts"

const [key, ttl, day] = ["crashed", 600_000, 86_400]

/** Lets a version take a lock that it never releases. */
export const captureCrashed = ({ send }: Version, { url }: Store): Effect.Effect<void> =>
  Effect.asVoid(send("verb", { url, key, verb: "tryAcquire", ownerId: "crashed-by", ttl }))

/** Lets a version try that lock once, a day after `at`, and returns what went wrong. */
export const complaintsAboutCrashed = (
  { send }: Version,
  { url, write }: Store,
  stored: Stored,
  at: number
): Effect.Effect<ReadonlyArray<string>> =>
  Effect.gen(function*() {
    yield* write(moved(stored.filter((item) => JSON.stringify(item).includes(key)), secondsSince(at) - day))
    const { said } = yield* send("verb", { url, key, verb: "tryAcquire", ownerId: "after the crash" })
    return said === "Acquired" ? [] : [`crashed: the first try a day later is answered with ${said}`]
  })
