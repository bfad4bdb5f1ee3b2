/**
 * Lists the names of the objects in an S3 bucket, page by page.
 */
import type * as S3 from "@aws-sdk/client-s3"
import * as Effect from "effect/Effect"
import type * as Aws from "../../clients/aws/client.ts"
import * as Requests from "../../clients/requests.ts"
import type { Pages } from "../../textStore.ts"

/** The client and bucket to list, and the prefix that the layer adds to every name. */
export interface Location extends Pick<Effect.Success<ReturnType<typeof Aws.open>>, "request" | "send"> {
  readonly Sdk: typeof S3
  readonly Bucket: string
  readonly objectPrefix: string
}

/** The names, without `objectPrefix`, of the objects whose full key starts with `prefix`. */
export const listNames = (
  { Bucket, Sdk, objectPrefix, request, send }: Location,
  prefix: string
): Pages<string> =>
  Requests.pages(Effect.fnUntraced(function*(from: Cursor = { Prefix: prefix }) {
    const list = (from: Cursor) => request(new Sdk.ListObjectsV2Command({ Bucket, ...from }))
    // A directory bucket refuses a prefix that is not a whole folder. Then list the folder, and filter the names here.
    const folder = { Prefix: prefix.replace(/[^/]*$/, "") }
    const byPrefix = yield* send(list(from), ({ name }) => name === "InvalidRequest" && !from.ContinuationToken)
    const { Contents = [], NextContinuationToken: ContinuationToken } = byPrefix ?? (yield* send(list(folder)))
    return [
      Contents.flatMap(({ Key = "" }) => Key.startsWith(prefix) ? Key.slice(objectPrefix.length) : []),
      ContinuationToken ? { ...byPrefix ? from : folder, ContinuationToken } : undefined
    ] as const
  }))

// -----------------------------------------------------------------------------
// internal
// -----------------------------------------------------------------------------

type Cursor = { readonly Prefix: string; readonly ContinuationToken?: string }
