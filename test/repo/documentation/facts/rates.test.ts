import { describe, it } from "@effect/vitest"
import { Effect, Schedule } from "effect"
import * as Gcs from "effect-lock/layers/Gcs"
import { HttpClient } from "effect/http"
import { GcsServer } from "../../../support/servers/GcsServer.ts"
import { textIn } from "../facts.ts"
import { assertAbout, assertRates, monthly, onRecords, type Sent } from "../rates.ts"

describe("what is sent in a month", () => {
  // These layers have no defaults of their own, and send one request for each read or write of a record.
  const pages = ["s3", "dynamodb", "azure-blob"].map((name) => `docs/backends/${name}.md`)

  it("to S3, DynamoDB and Azure Blob Storage", async () => {
    const rates = await monthly(onRecords())
    for (const page of pages) assertRates(page, rates)
  })

  it("to them by a standby with a slower schedule", async () => {
    const { standby } = await monthly(onRecords(undefined, { defaults: { schedule: Schedule.spaced("30 seconds") } }))
    for (const page of pages) {
      assertAbout(textIn(page, /spaced\("30 seconds"\) }`.*? ([\d,]+) reads/), standby.reads, page)
    }
  })

  it("to Cloud Storage", async () => {
    const { client } = new GcsServer()
    const counting = (sent: Sent) =>
      HttpClient.tapRequest(client, ({ method }) => Effect.sync(() => sent[method === "GET" ? "reads" : "writes"]++))
    const made = Gcs.make({ bucket: "locks", endpoint: "http://127.0.0.1:1", expiry: "serverDate" })
    assertRates(
      "docs/backends/gcs.md",
      await monthly((sent) => Effect.provideService(made, HttpClient.HttpClient, counting(sent)))
    )
  })
})
