/** Listings of large stores, whose pages may have no match. The test clock moves only while a page is on its way. */
import { assert, describe, it } from "@effect/vitest"
import { Effect, Fiber, Stream } from "effect"
import { Lock, LockBackend } from "effect-lock"
import { TestClock } from "effect/testing"
import type { ServerResponse } from "node:http"
import { answering, backendAt, table } from "../../../support/backends/storeLocks.ts"
import { azurite, dynalite, minio } from "../../../support/servers/stores.ts"
import { until } from "../../../support/until.ts"

const emptyPages = [
  [dynalite, (next: string) => JSON.stringify({ Items: [], ...next && { LastEvaluatedKey: { name: { S: next } } } })],
  [
    minio,
    (next: string) =>
      `<ListBucketResult><Name>a</Name>${
        next && `<NextContinuationToken>${next}</NextContinuationToken>`
      }</ListBucketResult>`
  ],
  [azurite, (next: string) => `<EnumerationResults><Blobs/><NextMarker>${next}</NextMarker></EnumerationResults>`]
] as const

for (const [store, emptyPage] of emptyPages) {
  /** Starts a listing. `answerAfter` waits for its next request, lets so many seconds pass, and sends an empty page. */
  const startListing = Effect.gen(function*() {
    const waiting: Array<ServerResponse> = []
    const port = yield* answering((response, { headers }) => {
      if (String(headers["x-amz-target"]).endsWith("DescribeTable")) response.end(JSON.stringify({ Table: table }))
      else waiting.push(response.setHeader("content-type", store === dynalite ? "application/json" : "application/xml"))
    })
    const locks = yield* backendAt(store.url(port))
    const listing = yield* Effect.forkChild(Effect.provideService(Stream.runCollect(Lock.list()), LockBackend, locks))
    const answerAfter = Effect.fnUntraced(function*(seconds: number, next: string) {
      yield* until("a page is requested", () => waiting.length > 0 || listing.pollUnsafe() !== undefined)
      yield* TestClock.adjust(seconds * 1000)
      waiting.shift()?.end(emptyPage(next))
    })
    return { answerAfter, listing }
  })

  describe(store.backend, () => {
    it.effect("a listing goes on while empty pages arrive", () =>
      Effect.gen(function*() {
        const { answerAfter, listing } = yield* startListing
        for (const next of ["a", "b", "c", "d", "e", "f", ""]) yield* answerAfter(10, next)
        assert.isEmpty(yield* Fiber.join(listing))
      }))

    it.effect("a listing times out if the store falls silent after an empty page", () =>
      Effect.gen(function*() {
        const { answerAfter, listing } = yield* startListing
        yield* answerAfter(10, "a")
        yield* answerAfter(60, "")
        assert.include((yield* Effect.flip(Fiber.join(listing))).message, "TimedOut")
      }))
  })
}
