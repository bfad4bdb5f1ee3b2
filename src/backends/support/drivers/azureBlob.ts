/**
 * Loads the client of Azure Blob Storage.
 */
import type * as AzureBlob from "@azure/storage-blob"
import { type Driver, load } from "./load.ts"

export const azureBlob: Driver<typeof AzureBlob> = load("@azure/storage-blob", ["BlobServiceClient"], async () => {
  try {
    return await import("@azure/storage-blob")
  } catch (error) {
    return Promise.reject(error)
  }
})
