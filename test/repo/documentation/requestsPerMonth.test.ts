/** The manual has a table of requests per month. These tests count the requests and compare. */
import { describe, it } from "@effect/vitest"
import { Effect } from "effect"
import * as Gcs from "effect-lock/layers/Gcs"
import { HttpClient } from "effect/http"
import { GcsServer } from "../../support/servers/GcsServer.ts"
import { assertRates, monthly, onRecords, type Sent } from "./requestsPerMonth.ts"

describe("the table of requests per month", () => {
  // These layers change no default, and send one request for each read or write of a record.
  it("the column for S3, DynamoDB, Azure Blob Storage and MongoDB agrees with the counted requests", async () => {
    const rates = await monthly(onRecords())
    for (const name of ["S3", "DynamoDB", "Azure Blob Storage", "MongoDB"]) assertRates(name, rates)
  })

  // A read also asks for the bucket's state, and a read precedes a write. test/backends/records/clients counts both on a server.
  it("the column for NATS agrees with the counted requests", async () => {
    const rates = await monthly(onRecords((counting, below) => ({
      read: (...args) => Effect.andThen(counting.read(...args), counting.read(...args)),
      write: (name, text, version, timeout) =>
        Effect.andThen(counting.read(name, timeout), counting.write(name, text, version, timeout)),
      watch: below.watch
    })))
    assertRates("NATS", rates)
  })

  it("the column for Cloud Storage agrees with the counted requests", async () => {
    const { client } = new GcsServer()
    const counting = (sent: Sent) =>
      HttpClient.tapRequest(client, ({ method }) => Effect.sync(() => sent[method === "GET" ? "reads" : "writes"]++))
    const options = { bucket: "locks", endpoint: "http://127.0.0.1:1", expiry: "serverDate" } as const
    assertRates(
      "Cloud Storage",
      await monthly((sent, defaults) =>
        Effect.provideService(Gcs.make({ ...options, defaults }), HttpClient.HttpClient, counting(sent))
      )
    )
  })
})
