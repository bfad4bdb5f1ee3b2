/** A SQL lock to whose row `assertHeld` has written the fencing token after a hand-over. A part of `records.ts`. */
import { Effect } from "effect"
import type { Version } from "../support/released/versions.ts"
import type { Shown } from "../support/released/workerProtocol.ts"

/** The lock's key, and its state among the records. */
export const guarded = "guarded"

/** Lets a version hand the lock over and guard a transaction. Returns the second holder. */
export const captureGuarded = ({ send }: Version, url: string): Effect.Effect<Shown> =>
  send("guardAfterHandOver", { url, key: guarded })

/** Lets a version guard transactions of both holders, and returns what went wrong. An older one only tries the lock. */
export const complaintsAboutGuarded = (
  { send }: Version,
  { key = guarded, url }: { readonly url: string; readonly key?: string },
  { ownerId, token = "" }: { readonly ownerId: string; readonly token?: string }
): Effect.Effect<ReadonlyArray<string>> =>
  Effect.gen(function*() {
    const at = { url, key }
    const { said } = yield* send("verb", { ...at, verb: "tryAcquire", ownerId: "other" })
    if (said !== "Held") return [`${guarded}: another caller's attempt is answered with ${said}`]
    // The earlier holder comes first, because the current holder's guard would write a missing token.
    const earlier = yield* send("guard", { ...at, ownerId, token: String(BigInt(token) - 1n) })
    const current = yield* send("guard", { ...at, ownerId, token })
    return [
      ...earlier === "LockLost" ? [] : [`${guarded}: the earlier holder's transaction is ${earlier}`],
      ...current === "accepted" ? [] : [`${guarded}: the current holder's transaction fails with ${current}`]
    ]
  })
