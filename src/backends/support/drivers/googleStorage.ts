/**
 * Loads the client of Cloud Storage, which finds the endpoint and the credentials.
 */
import type * as GoogleStorage from "@google-cloud/storage"
import { type Driver, load } from "./load.ts"

export const googleStorage: Driver<typeof GoogleStorage> = load("@google-cloud/storage", ["Storage"], async () => {
  try {
    return await import("@google-cloud/storage")
  } catch (error) {
    return Promise.reject(error)
  }
})
