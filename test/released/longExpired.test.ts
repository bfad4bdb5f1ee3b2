/** A process of this version tries once, and the holder is of a released version. */
import { NodeServices } from "@effect/platform-node"
import { assert, describe, it } from "@effect/vitest"
import { Duration, Effect } from "effect"
import type { LockBackend } from "effect-lock"
import { FetchHttpClient } from "effect/http"
import { readdirSync, readFileSync, utimesSync, writeFileSync } from "node:fs"
import * as File from "../../src/layers/File.ts"
import * as Gcs from "../../src/layers/Gcs.ts"
import * as Kubernetes from "../../src/layers/Kubernetes.ts"
import { freshDirectory } from "../support/backends/diskLocks.ts"
import { latest, startVersion } from "../support/released/versions.ts"
import { GcsServer } from "../support/servers/GcsServer.ts"
import { kubernetesServer } from "../support/servers/KubernetesServer.ts"
import { oncePerFile } from "../support/servers/oncePerFile.ts"
import { withClockAhead } from "../support/wrongClocks.ts"

const [oldVersion, folder] = latest

const [key, ttl, day] = ["k", 600_000, 86_400_000]

const tryOnce = <E, R>(backend: Effect.Effect<LockBackend["Service"], E, R>, ownerId: string, ahead = 0) =>
  backend.pipe(
    Effect.flatMap(({ tryAcquire }) =>
      tryAcquire({
        key,
        ownerId,
        ttl: Duration.millis(ttl),
        metadata: {},
        willWait: false,
        budget: Duration.minutes(2)
      })
    ),
    withClockAhead(ahead),
    Effect.provide([FetchHttpClient.layer, NodeServices.layer])
  )

describe(`a holder of ${oldVersion}`, () => {
  const version = oncePerFile(Effect.provide(startVersion(folder), NodeServices.layer))
  const holder = (url: string, verb: "tryAcquire" | "renew", handle = "") =>
    Effect.flatMap(version, ({ send }) => send("verb", { url, key, verb, ownerId: "holder", ttl, handle }))

  it.live("on Kubernetes, it keeps its lock if one clock is wrong, and loses it a day after its crash", () =>
    Effect.gen(function*() {
      let ahead = -day
      const { url } = yield* kubernetesServer({ now: () => Date.now() + ahead })
      const backend = Kubernetes.make({ endpoint: url, kubernetesNamespace: "default" })
      const { handle } = yield* holder(url, "tryAcquire")
      ahead = 0
      assert.strictEqual((yield* tryOnce(backend, "a"))._tag, "Held")
      assert.strictEqual((yield* holder(url, "renew", handle)).said, "Renewed")
      assert.strictEqual((yield* tryOnce(backend, "b", day))._tag, "Held")
      // Without an observation, only the hour frees it.
      assert.strictEqual((yield* holder(url, "renew", handle)).said, "Renewed")
      ahead = day
      assert.strictEqual((yield* tryOnce(backend, "c", day))._tag, "Acquired")
    }))

  it.live("on Cloud Storage, it records no time of its own, so it is observed first", () =>
    Effect.gen(function*() {
      const server = new GcsServer()
      const endpoint = yield* server.listen
      const backend = Gcs.make({ bucket: "locks", endpoint })
      const url = `gs://locks?endpoint=${encodeURIComponent(endpoint)}`
      // It continues a grant of this version, whose time must not outlast that renewal.
      server.settings.now = () => Date.now() - day
      const grant = yield* tryOnce(backend, "holder", -day)
      assert(grant._tag === "Acquired")
      assert.strictEqual((yield* holder(url, "renew", grant.handle)).said, "Renewed")
      server.settings.now = () => Date.now()
      assert.strictEqual((yield* tryOnce(backend, "next"))._tag, "Held")
    }))

  it.live("on files, it loses its lock a day after a reboot", () =>
    Effect.gen(function*() {
      const directory = yield* freshDirectory
      assert.strictEqual((yield* holder(`file://${directory}`, "tryAcquire")).said, "Acquired")
      const record = `${directory}/n-/l-k/${readdirSync(`${directory}/n-/l-k`).find((name) => name.startsWith("g"))}`
      writeFileSync(record, JSON.stringify({ ...JSON.parse(readFileSync(record, "utf8")), bootId: "another" }))
      utimesSync(record, new Date(Date.now() - day), new Date(Date.now() - day))
      assert.strictEqual((yield* tryOnce(File.make({ directory }), "next"))._tag, "Acquired")
    }))
})
