/** S3, DynamoDB, Azure Blob, MongoDB and NATS, each on its server, one server at a time. */
import { assert, describe, it } from "@effect/vitest"
import { Effect, Exit, Logger, Scope } from "effect"
import { LockBackend, withLock } from "effect-lock"
import * as path from "node:path"
import { backendAt, patient, tried } from "../../../support/backends/storeLocks.ts"
import { start } from "../../../support/commandLine.ts"
import { blocksOf } from "../../../support/pages/CodeBlock.ts"
import { needsStore } from "../../../support/pages/pages.ts"
import { faultProxy } from "../../../support/servers/FaultProxy.ts"
import { oncePerFile } from "../../../support/servers/oncePerFile.ts"
import { chosenStores, dynalite, pageOf, presentStores, secret } from "../../../support/servers/stores.ts"
import { dynaliteTests } from "../stores/dynamodb/DynamoDb.serverTests.ts"
import { natsTests } from "../stores/nats/Nats.serverTests.ts"
import type { Tests } from "./serverTests.ts"

const storeSpecificTests: Readonly<Record<string, Tests>> = {
  dynalite: dynaliteTests,
  nats: natsTests
}

for (const store of chosenStores) {
  describe.skipIf(!presentStores.includes(store))(`${store.backend} on ${store.name}`, () => {
    const port = Effect.map(oncePerFile(store.start), ({ port }) => port)
    const url = Effect.map(port, (port) => store.url(port))
    const backend = (namespace?: string) => Effect.flatMap(url, (url) => backendAt(url, namespace))

    // dynalite checks no signature.
    if (store !== dynalite) {
      it.live("the layer reports a wrong password without showing it", () =>
        Effect.gen(function*() {
          const outcome = yield* tried(backendAt(store.url(yield* port, `${secret}!`)))
          assert.match(outcome, /Unauthorized: .*the credentials are wrong, or lack a permission; locks need/)
        }))
    }

    it.live("a closing layer releases its locks on a new connection", () =>
      Effect.gen(function*() {
        const [proxy, layer, held] = [yield* faultProxy(yield* port), yield* Scope.make(), yield* Scope.make()]
        const locks = yield* Scope.provide(backendAt(store.url(proxy.port)), layer)
        yield* withLock("closing", patient).pipe(Effect.provideService(LockBackend, locks), Scope.provide(held))
        yield* proxy.reset
        yield* Scope.close(layer, Exit.void)
        assert.strictEqual(yield* tried(backend(), "closing"), "granted")
      }).pipe(Effect.provide(Logger.layer([]))))

    storeSpecificTests[store.name]?.(port)

    it.live("the first program of the backend's page runs", () =>
      Effect.gen(function*() {
        const programs = blocksOf(store.backend, pageOf(store.backend)).filter(needsStore)
        assert.lengthOf(programs, 1)
        const { stderr, ended, stdout } = yield* start(
          [process.execPath, "--conditions=effect-lock-source", "--input-type=module-typescript"],
          {
            stdin: programs[0]!.code,
            env: store.env(yield* port),
            cwd: path.join(import.meta.dirname, "../../../..")
          }
        )
        assert.strictEqual(yield* ended, 0, stdout() + stderr())
        assert.include(stdout(), "closing the books")
      }))
  })
}
