/**
 * Creates an Azure Blob Storage client from a connection string, for a user who passes no client.
 */
import * as Effect from "effect/Effect"
import { azureBlob } from "../../../support/drivers/azureBlob.ts"
import * as StoreLayer from "../../clients/storeLayer.ts"

/** The forms of a connection string, as error messages describe them. */
export const connectionForm = "DefaultEndpointsProtocol=https;AccountName=…;AccountKey=…;EndpointSuffix=…, or "
  + "BlobEndpoint=…;SharedAccessSignature=…"

/** Loads the SDK and makes a client. Sends nothing. */
export const connect = Effect.fnUntraced(function*(connectionString: string) {
  const { BlobServiceClient } = yield* azureBlob
  // Retry once, immediately, in case a pooled connection was closed. The SDK's default retries take seconds, so the
  // caller would see a timeout instead of the real error.
  const retryOptions = { maxTries: 2, retryDelayInMs: 1, maxRetryDelayInMs: 1 }
  return yield* StoreLayer.construct(
    () => BlobServiceClient.fromConnectionString(connectionString, { retryOptions }),
    `the SDK refuses connectionString; allowed: ${connectionForm}`
  )
})
