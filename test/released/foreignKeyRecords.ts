/** A Redis lock that also holds another library's key (`alsoLock`): how it is captured, and how it must be read. */
import { Effect } from "effect"
import type { Store } from "../support/released/stores.ts"
import type { Version } from "../support/released/versions.ts"
import { withAlsoLock } from "../support/released/workerProtocol.ts"

/** The lock's key, and its state among the records. */
export const alsoLocked = "also locked"

interface Lease {
  readonly ownerId: string
  readonly handle?: string
}

/** Takes the lock with the option, for `ttl` milliseconds. */
export const captureAlsoLocked = ({ send }: Version, { url }: Store, ttl: number): Effect.Effect<Lease> =>
  Effect.gen(function*() {
    const ownerId = `${alsoLocked}-by`
    const { handle } = yield* send("verb", {
      url: withAlsoLock(url),
      key: alsoLocked,
      verb: "tryAcquire",
      ownerId,
      ttl
    })
    if (handle === undefined) throw new Error(`${url}: ${alsoLocked} can't be taken`)
    return { ownerId, handle }
  })

/** Lets a version renew and release that lock. */
export const complaintsAboutAlsoLocked = (
  { send }: Version,
  store: Store,
  lease: Lease
): Effect.Effect<ReadonlyArray<string>> =>
  Effect.gen(function*() {
    const at = { url: withAlsoLock(store.url), key: alsoLocked }
    const steps = [
      ["another caller's attempt", { verb: "tryAcquire", ownerId: "other 1" }, "Held"],
      ["its holder's renewal", { verb: "renew", ...lease }, "Renewed"],
      ["its holder's release", { verb: "release", ...lease }, "Released"],
      ["the next attempt", { verb: "tryAcquire", ownerId: "other 2" }, "Acquired"]
    ] as const
    const complaints: Array<string> = []
    for (const [what, request, expected] of steps) {
      const { said } = yield* send("verb", { ...at, ...request })
      if (said !== expected) complaints.push(`${alsoLocked}: ${what} is answered with ${said}`)
    }
    return complaints
  })
