/** Persistent locks on every backend but the conditional-write stores. Only Cloud Storage is a double. */
import { assert, describe, it } from "@effect/vitest"
import { Effect } from "effect"
import { LockBackend, PersistentLock } from "effect-lock"
import { backendAt } from "../support/backends/storeLocks.ts"
import { backends, everyForm, isMissing, type Make, realKubernetesByDate } from "../support/everyBackend.ts"
import { GcsServer } from "../support/servers/GcsServer.ts"
import { oncePerFile } from "../support/servers/oncePerFile.ts"
import { testHistories } from "./histories.ts"
import { outcomeOf } from "./instance.ts"

const supporting = ["memory", "redis", "postgres", "mysql", "mariadb", "sqlite", "gcs"]

for (const backend of [...everyForm.filter(({ name }) => supporting.includes(name)), realKubernetesByDate]) {
  describe.skipIf(isMissing(backend))(backend.name, () => testHistories(oncePerFile(backend.start)))
}

describe("gcs that keeps released objects", () =>
  testHistories(
    oncePerFile(
      Effect.map(
        new GcsServer().listen,
        (endpoint): Make => (namespace) =>
          backendAt(`gs://locks?onRelease=keep&expiry=serverDate&endpoint=${encodeURIComponent(endpoint)}`, namespace)
      )
    )
  ))

describe("all three calls fail before they write", () => {
  for (const name of ["file", "redlock", "etcd", "memcached", "kubernetes", "gcs observed"]) {
    const backend = [...backends, ...everyForm].find((each) => each.name === name)!
    it.live.skipIf(isMissing(backend))(`on ${name}`, () =>
      Effect.gen(function*() {
        const write = () => Effect.die("a write was sent")
        const real = yield* (yield* backend.start)("")
        const service = yield* LockBackend.make({ ...real, tryAcquire: write, renew: write, release: write })
        for (const operation of [PersistentLock.acquire, PersistentLock.extend, PersistentLock.release]) {
          const outcome = outcomeOf(operation("k", { owner: "run", ttl: "1 hour", wait: 0 }))
          assert.strictEqual(yield* Effect.provideService(outcome, LockBackend, service), "Misconfigured")
        }
      }))
  }
})
