/** A released version runs beside a reservation of this one. */
import { NodeServices } from "@effect/platform-node"
import { assert, describe, it } from "@effect/vitest"
import { Effect } from "effect"
import { globSync, utimesSync } from "node:fs"
import * as path from "node:path"
import { testbeds } from "../support/released/stores.ts"
import { latest, present, startVersion, type Version } from "../support/released/versions.ts"
import { oncePerFile } from "../support/servers/oncePerFile.ts"
import { until } from "../support/until.ts"
import { captureTurn, poll, reserve, schemesWithTurns, waiterWithTurn, withTurn as key } from "./turnRecords.ts"

const [oldVersion, folder] = latest

const version = oncePerFile(Effect.provide(startVersion(present), NodeServices.layer))
const ttl = 240_000

/** Checks that `old`, which holds the lock with this lease, shows it, renews it, keeps `ours` out, and releases it. */
const expectUndisturbed = Effect.fnUntraced(function*(
  { old, ours }: Readonly<Record<"old" | "ours", Version>>,
  url: string,
  lease: { readonly ownerId: string; readonly handle?: string }
) {
  assert.deepStrictEqual((yield* old.send("inspect", { url, key })).map(({ ownerId }) => ownerId), [lease.ownerId])
  assert.include([key, "can't"], String(yield* old.send("list", { url })))
  const { handle = "", said } = yield* old.send("verb", { url, key, verb: "renew", ttl, ...lease })
  assert.strictEqual(said, "Renewed")
  assert.strictEqual((yield* ours.send("verb", { url, key, verb: "tryAcquire", ownerId: "new" })).said, "Held")
  assert.strictEqual((yield* old.send("verb", { url, key, verb: "release", ...lease, handle })).said, "Released")
  assert.deepStrictEqual(yield* old.send("inspect", { url, key }), [])
})

/** Frees a lock that `waiting` has reserved. Returns the answers to a later waiter of `busy`, and then to the first. */
const answersAfterRelease = Effect.fnUntraced(function*(busy: Version, waiting: Version, url: string) {
  const lease = yield* captureTurn(busy, waiting, url, ttl)
  yield* pollAsLaterWaiter(busy, url)
  yield* busy.send("verb", { url, key, verb: "release", ...lease })
  return [(yield* pollAsLaterWaiter(busy, url)).said, (yield* poll(waiting, url)).said]
})

const pollAsLaterWaiter = ({ send }: Version, url: string) =>
  send("verb", { url, key, verb: "tryAcquire", ownerId: "later", willWait: true, takesTurns: true })

describe(`a reservation beside ${oldVersion}`, { concurrent: true }, () => {
  const released = oncePerFile(Effect.provide(startVersion(folder), NodeServices.layer))
  const testbedOf = (wanted: string) => testbeds.find(({ scheme }) => scheme === wanted)!

  for (const { isInstalled, scheme, store } of schemesWithTurns.map(testbedOf)) {
    it.live.skipIf(!isInstalled)(`on ${scheme}, the two versions exclude each other`, () =>
      Effect.gen(function*() {
        const [{ url }, ours, old] = [yield* store, yield* version, yield* released]
        const attempt = (by: Version, ownerId: string) =>
          by.send("verb", { url, key, verb: "tryAcquire", ownerId, ttl, willWait: true })
        yield* expectUndisturbed({ old, ours }, url, yield* captureTurn(old, ours, url, ttl))
        // This version takes the lock past the waiter, so that the reservation is there while it holds the lock.
        const { handle = "" } = yield* attempt(ours, "passer")
        yield* reserve(ours, url)
        assert.strictEqual((yield* attempt(old, "late")).holders?.[0]?.ownerId, "passer")
        yield* ours.send("verb", { url, key, verb: "release", ownerId: "passer", handle })
        assert.strictEqual((yield* attempt(old, "late")).said, "Acquired")
        assert.strictEqual((yield* poll(ours, url)).holders?.[0]?.ownerId, "late")
      }))

    it.live.skipIf(!isInstalled)(
      `on ${scheme}, each version leaves a free lock to the other's waiter`,
      () =>
        Effect.gen(function*() {
          const [ours, old] = [yield* version, yield* released]
          for (const [busy, waiting] of [[ours, old], [old, ours]] as const) {
            // A reservation lasts only seconds, so a busy machine may need another try.
            const answers = Effect.scoped(Effect.flatMap(store, ({ url }) => answersAfterRelease(busy, waiting, url)))
            yield* until(
              "the later waiter yields",
              answers,
              ([later, first]) => later === "Held" && first === "Acquired"
            )
          }
        })
    )
  }

  it.live.skipIf(!testbedOf("redis").isInstalled)(
    "on one Redis server, the two versions exclude each other",
    () =>
      Effect.gen(function*() {
        const [{ url, write }, ours, old] = [yield* testbedOf("redis").store, yield* version, yield* released]
        yield* write([["SET", `lock:app:{${key}}:r`, `${waiterWithTurn}|1|1|1`, "PX", String(ttl)]])
        assert.lengthOf((yield* ours.send("status", { url, key })).reservations, 1)
        const { handle = "" } = yield* old.send("verb", { url, key, verb: "tryAcquire", ownerId: "old", ttl })
        yield* expectUndisturbed({ old, ours }, url, { ownerId: "old", handle })
        assert.strictEqual((yield* pollAsLaterWaiter(old, url)).said, "Held")
        assert.strictEqual((yield* poll(ours, url)).said, "Acquired")
        assert.strictEqual((yield* old.send("verb", { url, key, verb: "tryAcquire", ownerId: "late" })).said, "Held")
      })
  )

  it.live("on files, it prunes an idle lock with the reservation of a crashed waiter", () =>
    Effect.gen(function*() {
      const [{ url }, ours, old] = [yield* testbedOf("file").store, yield* version, yield* released]
      yield* ours.send("verb", { url, key, verb: "release", ...yield* captureTurn(ours, ours, url, ttl) })
      const { pathname: directory, searchParams } = new URL(url)
      const [reservation] = globSync(`${directory}/*/*/w*`)
      utimesSync(path.dirname(reservation!), 1000, 1000)
      yield* old.send("prune", { directory, namespace: searchParams.get("namespace") ?? "" })
      assert.isEmpty(globSync(`${directory}/*/*/w*`))
    }))
})
