/** This version and a released one share file locks on a simulated macOS. */
import { NodeServices } from "@effect/platform-node"
import { assert, it } from "@effect/vitest"
import { Effect } from "effect"
import { freshDirectory } from "../support/backends/diskLocks.ts"
import { latest, present, startVersion, type Version } from "../support/released/versions.ts"
import { onMac } from "../support/simulatedMac.ts"

const [oldVersion, folder] = latest

const [key, ttl] = ["k", 600_000]

it.live(`on macOS, ${oldVersion} and this version exclude each other, and take turns`, () =>
  Effect.gen(function*() {
    const url = `file://${yield* freshDirectory}`
    const [old, current] = [yield* startVersion(folder, onMac()), yield* startVersion(present, onMac())]
    const attempt = ({ send }: Version, ownerId: string) => send("verb", { url, key, verb: "tryAcquire", ownerId, ttl })

    for (const [turn, [holder, rival]] of [[old, current], [current, old], [old, current]].entries()) {
      const ownerId = `holder-${turn}`
      const { handle = "", said } = yield* attempt(holder!, ownerId)
      assert.strictEqual(said, "Acquired")
      process.kill(holder!.pid, "SIGSTOP")
      const refusal = yield* attempt(rival!, `rival-${turn}`)
      process.kill(holder!.pid, "SIGCONT")
      // A record that the rival could not read would have a made-up owner id.
      assert.deepStrictEqual([refusal.said, refusal.holders?.[0]?.ownerId], ["Held", ownerId])
      const renewal = yield* holder!.send("verb", { url, key, verb: "renew", ownerId, ttl, handle })
      assert.strictEqual(renewal.said, "Renewed")
      yield* holder!.send("verb", { url, key, verb: "release", ownerId, handle })
    }
  }).pipe(Effect.provide(NodeServices.layer)))
