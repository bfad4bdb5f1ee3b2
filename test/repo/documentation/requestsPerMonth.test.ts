/** The pages of the stores have a table of requests per month. These tests count the requests and compare. */
import { describe, it } from "@effect/vitest"
import { Effect } from "effect"
import * as Gcs from "effect-lock/layers/Gcs"
import { HttpClient } from "effect/http"
import { GcsServer } from "../../support/servers/GcsServer.ts"
import { assertRates, monthly, onRecords, type Sent } from "./requestsPerMonth.ts"

describe("the tables of requests per month", () => {
  // These layers change no default, and send one request for each read or write of a record.
  it("the tables for S3, DynamoDB, Azure Blob Storage and MongoDB agree with the counted requests", async () => {
    const rates = await monthly(onRecords())
    for (const name of ["s3", "dynamodb", "azure-blob", "mongodb"]) assertRates(`docs/backends/${name}.md`, rates)
  })

  // A read also asks for the bucket's state, and a read precedes a write. test/backends/records/clients counts both on a server.
  it("the table for NATS agrees with the counted requests", async () => {
    const rates = await monthly(onRecords((counting, below) => ({
      read: (...args) => Effect.andThen(counting.read(...args), counting.read(...args)),
      write: (name, text, version, timeout) =>
        Effect.andThen(counting.read(name, timeout), counting.write(name, text, version, timeout)),
      watch: below.watch
    })))
    assertRates("docs/backends/nats.md", rates)
  })

  it("the table for Cloud Storage agrees with the counted requests", async () => {
    const { client } = new GcsServer()
    const counting = (sent: Sent) =>
      HttpClient.tapRequest(client, ({ method }) => Effect.sync(() => sent[method === "GET" ? "reads" : "writes"]++))
    const options = { bucket: "locks", endpoint: "http://127.0.0.1:1", expiry: "serverDate" } as const
    assertRates(
      "docs/backends/gcs.md",
      await monthly((sent, defaults) =>
        Effect.provideService(Gcs.make({ ...options, defaults }), HttpClient.HttpClient, counting(sent))
      )
    )
  })
})
