/** Calls for several keys run beside those of the latest release, which may take its keys one at a time. */
import { NodeServices } from "@effect/platform-node"
import { assert, describe, it } from "@effect/vitest"
import { Effect, FileSystem, Random } from "effect"
import * as path from "node:path"
import { latest, present, startVersion } from "../support/released/versions.ts"
import { oncePerFile } from "../support/servers/oncePerFile.ts"
import { urls } from "../support/servers/urls.ts"

const [oldVersion, oldFolder] = latest
const accounts = ["a", "b", "c", "d", "e"]

/** Two to four of the accounts, in any order. */
const transfer = Effect.zipWith(
  Random.shuffle(accounts),
  Random.nextIntBetween(2, 4),
  (keys, count) => keys.slice(0, count)
)

describe(`calls for several keys beside ${oldVersion}`, () => {
  const processes = oncePerFile(
    Effect.forEach([oldFolder, present, present], (folder) => startVersion(folder), { concurrency: "unbounded" }).pipe(
      Effect.provide(NodeServices.layer)
    )
  )

  for (const server of urls.filter(({ scheme }) => ["redis", "postgres", "etcd"].includes(scheme))) {
    // The calls wait forever, so a deadlock ends in the test's timeout.
    it.live.skipIf(!server.isInstalled)(
      `on ${server.scheme}, they neither deadlock nor lose an update`,
      () =>
        Effect.gen(function*() {
          const [url, files] = [yield* server.url, yield* FileSystem.FileSystem]
          const folder = yield* files.makeTempDirectoryScoped()
          for (const key of accounts) yield* files.writeFileString(path.join(folder, key), "0")
          // Each process has two callers, so that keys are also handed over.
          const callers = yield* Effect.forEach(
            (yield* processes).flatMap((version) => [version, version]),
            (version) => Effect.map(Effect.replicateEffect(transfer, 15), (lists) => ({ version, lists }))
          ).pipe(Random.withSeed(server.scheme))
          yield* Effect.forEach(callers, ({ lists, version }) => version.send("count", { url, folder, lists }), {
            concurrency: "unbounded"
          })
          const asked = callers.flatMap(({ lists }) => lists.flat())
          assert.deepStrictEqual(
            yield* Effect.forEach(accounts, (key) => Effect.map(files.readFileString(path.join(folder, key)), Number)),
            accounts.map((key) => asked.filter((each) => each === key).length)
          )
        }).pipe(Effect.provide(NodeServices.layer))
    )
  }
})
