/**
 * Loads the AWS SDK's client of S3.
 */
import type * as S3 from "@aws-sdk/client-s3"
import { type Driver, load } from "./load.ts"

export const s3: Driver<typeof S3> = load("@aws-sdk/client-s3", [
  "S3Client",
  "GetObjectCommand",
  "PutObjectCommand",
  "ListObjectsV2Command"
], async () => {
  try {
    return await import("@aws-sdk/client-s3")
  } catch (error) {
    return Promise.reject(error)
  }
})
