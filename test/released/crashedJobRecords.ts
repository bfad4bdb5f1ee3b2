/** The file lock of a `Job.guard` with `ifCrashed: "skip"`, which outlasts its process. A part of `records.ts`. */
import { Effect } from "effect"
import { globSync, readFileSync } from "node:fs"
import * as path from "node:path"
import { deathIsProvable } from "../support/children.ts"
import type { Store } from "../support/released/stores.ts"
import type { Version } from "../support/released/versions.ts"

/** The lock's key, and its state among the records. */
export const crashedJob = "crashed-job"

/** Lets a version begin such a run, and returns its holder. */
export const captureCrashedJob = ({ send }: Version, url: string) =>
  send("guardJob", { url, key: crashedJob, ifCrashed: "skip" })

/**
 * Lets a version try the lock before and after its holder's death, and returns what went wrong. A version that ignores
 * `crashCooldown` must still read the record, and takes a dead holder's lock.
 */
export const complaintsAboutCrashedJob = Effect.fnUntraced(
  function*(version: Version, store: Store, { ownerId }: { readonly ownerId: string }) {
    const { url } = store
    const attempt = (ownerId: string) => version.send("verb", { url, key: crashedJob, verb: "tryAcquire", ownerId })
    // A record that the version could not read would have a made-up owner id.
    const holder = (yield* attempt("before")).holders?.[0]?.ownerId
    if (holder !== ownerId) return [`${crashedJob}: the refusal names the holder ${holder}`]
    if (!deathIsProvable) return []
    yield* makeHolderDead(version, store)
    const { said } = yield* attempt("after")
    return said === "Held" ? [] : [`${crashedJob}: a try after its holder's death is answered with ${said}`]
  }
)

/** Gives the record the identity of an earlier process with this version's pid, which is provably dead. */
const makeHolderDead = Effect.fnUntraced(function*({ send }: Version, { url, write }: Store) {
  yield* send("verb", { url, key: "own-identity", verb: "tryAcquire", ownerId: "own" })
  const { bootId, host, pid, pidNs } = recordOf(url, "own-identity").fields
  const { fields, name } = recordOf(url, crashedJob)
  yield* write([[name, Date.now(), JSON.stringify({ ...fields, bootId, host, pid, pidNs, startTime: "1" })]])
})

const recordOf = (url: string, key: string) => {
  const { pathname: root } = new URL(url)
  const [name = ""] = globSync(`n-/l-${key}/g*`, { cwd: root })
  return { name, fields: JSON.parse(readFileSync(path.join(root, name), "utf8")) }
}
