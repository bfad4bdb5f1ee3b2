import { assert, it } from "@effect/vitest"
import { Effect, Fiber } from "effect"
import { Lock, LockBackend } from "effect-lock"
import { HttpClient } from "effect/http"
import * as Gcs from "../../../src/layers/Gcs.ts"
import { collide } from "../../support/crossedKeys.ts"
import { GcsServer } from "../../support/servers/GcsServer.ts"
import { google, pass } from "./gcsLocks.ts"

// An object can change only once a second, so a key that is given back stays unavailable for seconds.
it.effect.each([1000, 1500, 2000, 3000, 11_000, 20_000])(
  "one of two simultaneous callers for several keys wins with a wait of %d ms",
  (wait) =>
    Effect.gen(function*() {
      const make = Gcs.make({ bucket: "locks", storage: google })
      const server = new GcsServer()
      const services = yield* Effect.provideService(Effect.all([make, make]), HttpClient.HttpClient, server.client)
      // A backend's first attempt also tests the bucket, which would make the store seem slow.
      for (const service of services) {
        yield* Effect.provideService(Lock.guard(Effect.void, "first"), LockBackend, service)
      }
      server.settings.limited = true
      const calls = yield* Effect.forkChild(collide(services, 20, { wait }))
      for (let step = 0; step < 20; step++) yield* pass(5)
      while (calls.pollUnsafe() === undefined) yield* pass(1000)
      assert.deepStrictEqual(yield* Fiber.join(calls), [true, false])
    })
)
