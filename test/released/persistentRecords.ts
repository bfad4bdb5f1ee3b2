/** A persistent lock: its owner id has a prefix, and the label `heldFor` names its owner. A part of `records.ts`. */
import { Effect } from "effect"
import type { Version } from "../support/released/versions.ts"

/** The lock's key, and its state among the records. */
export const persistent = "persistent"

const owner = "run-1"

/** Lets a version acquire the lock, and returns its holder. */
export const capturePersistent = Effect.fnUntraced(function*({ send }: Version, url: string) {
  const token = yield* send("persistent", { url, key: persistent, owner, operation: "acquire" })
  const [holder] = yield* send("inspect", { url, key: persistent })
  return { ownerId: holder!.ownerId, token }
})

/** Lets a version extend and release the lock, and returns what went wrong. An older one must only respect it. */
export const complaintsAboutPersistent = Effect.fnUntraced(
  function*({ send }: Version, url: string, { token }: { readonly token?: string }) {
    const at = { url, key: persistent }
    const { said } = yield* send("verb", { ...at, verb: "tryAcquire", ownerId: "other" })
    if (said !== "Held") return [`${persistent}: another caller's attempt is answered with ${said}`]
    const [holder] = yield* send("inspect", at)
    if (!holder?.ownerId.startsWith("persistent-") || holder.metadata["heldFor"] !== owner) {
      return [`${persistent}: inspect returns ${JSON.stringify(holder)}`]
    }
    const extended = yield* send("persistent", { ...at, owner, operation: "extend" })
    const released = yield* send("persistent", { ...at, owner, operation: "release" })
    return extended === token && released === "true"
      ? []
      : [`${persistent}: its owner gets ${extended} and ${released}`]
  }
)
