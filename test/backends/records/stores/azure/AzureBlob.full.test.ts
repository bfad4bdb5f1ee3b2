/** The tests that apply only to Azure Blob Storage on Azurite. */
import { assert, it } from "@effect/vitest"
import { Effect } from "effect"
import * as AzureBlob from "effect-lock/layers/AzureBlob"
import { request } from "node:http"
import { answering, tried } from "../../../../support/backends/storeLocks.ts"
import { describeStore } from "../../../../support/servers/describeStore.ts"
import { oncePerFile } from "../../../../support/servers/oncePerFile.ts"
import * as Stores from "../../../../support/servers/stores.ts"
import { assertPrunesOldLock, old, twoDays } from "../../clients/serverTests.ts"

const { promise } = Effect

describeStore(Stores.azurite, () => {
  const port = Effect.map(oncePerFile(Stores.azurite.start), ({ port }) => port)

  it.live("the layer refuses a missing container, and does not treat a blob lease as contention", () =>
    Effect.gen(function*() {
      const { BlobServiceClient } = yield* promise(() => import("@azure/storage-blob"))
      const client = BlobServiceClient.fromConnectionString(Stores.azureAdmin(yield* port))
      assert.match(yield* tried(AzureBlob.make({ client, container: "none" })), /create the container "none"/)
      const made = AzureBlob.make({ client, container: "locks", namespace: "leased" })
      assert.strictEqual(yield* tried(made), "granted")
      const blob = client.getContainerClient("locks").getBlobClient("n-leased/l-k")
      yield* promise(() => blob.getBlobLeaseClient().acquireLease(-1))
      assert.match(yield* tried(made), /Misconfigured: LeaseIdMissing/)
    }))

  it.live("prune removes only the old record", () =>
    Effect.gen(function*() {
      const target = { host: "127.0.0.1", port: yield* port, agent: false }
      const backdated: Array<string> = []
      const proxy = yield* answering((response, { headers, method, url: path = "" }, body) =>
        request({ ...target, headers, method, path }, (answer) => {
          if (backdated.some((name) => path.endsWith(name))) {
            answer.headers["last-modified"] = new Date(Date.now() - twoDays).toUTCString()
          }
          answer.pipe(response.writeHead(answer.statusCode!, answer.headers))
        }).end(body)
      )
      const where = { connectionString: Stores.azureAdmin(proxy), container: "locks", namespace: old.namespace }
      yield* assertPrunesOldLock(
        AzureBlob.make(where),
        AzureBlob.prune({ ...where, ...old }),
        (name) => backdated.push(name)
      )
    }))
})
