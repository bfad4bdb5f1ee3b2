/** Conflicts and refusals that Azure reports, and that Azurite never does. */
import { assert, it } from "@effect/vitest"
import { Effect, Logger } from "effect"
import { Lock, LockBackend } from "effect-lock"
import { backendAt, patient, tried } from "../../../../support/backends/storeLocks.ts"
import { azurite } from "../../../../support/servers/stores.ts"
import { bucket } from "../../clients/awsAndAzureDoubles.ts"

it.live("a read that meets a write is repeated", () =>
  Effect.gen(function*() {
    const container = yield* bucket("azure")
    let conflicts = 3
    container.refuse = ({ method }) =>
      method === "GET" && conflicts-- > 0 ? [409, "BlobModifiedWhileReading"] : undefined
    yield* Lock.guard(Effect.void, "k", { ...patient, wait: "1 minute" }).pipe(
      Effect.provideServiceEffect(LockBackend, backendAt(azurite.url(container.port))),
      Effect.provide(Logger.layer([]))
    )
    assert.isBelow(conflicts, 0)
  }))

it.live("an account without shared keys gets the advice to use Microsoft Entra ID, not another permission", () =>
  Effect.gen(function*() {
    const container = yield* bucket("azure")
    container.refuse = () => [403, "KeyBasedAuthenticationNotPermitted"]
    const message = yield* tried(backendAt(azurite.url(container.port)))
    assert.match(message, /Unauthorized: .*does not allow shared keys.*Microsoft Entra ID/)
    assert.notInclude(message, "rwdl")
  }))

it.live("a blob that is leased or immutable is a misconfiguration", () =>
  Effect.gen(function*() {
    const container = yield* bucket("azure")
    for (const refusal of [[412, "LeaseIdMissing"], [409, "BlobImmutableDueToPolicy"]] as const) {
      container.refuse = ({ method }) => method === "PUT" ? refusal : undefined
      assert.include(yield* tried(backendAt(azurite.url(container.port))), `Misconfigured: ${refusal[1]}`)
    }
  }))
