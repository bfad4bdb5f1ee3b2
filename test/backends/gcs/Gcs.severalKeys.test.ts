import { assert, it } from "@effect/vitest"
import { Effect, Fiber } from "effect"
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
      server.settings.limited = true
      const services = yield* Effect.provideService(Effect.all([make, make]), HttpClient.HttpClient, server.client)
      const calls = yield* Effect.forkChild(collide(services, 20, { wait }))
      while (calls.pollUnsafe() === undefined) yield* pass(1000)
      assert.deepStrictEqual(yield* Fiber.join(calls), [true, false])
    })
)
