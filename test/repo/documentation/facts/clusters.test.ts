import { describe, it } from "@effect/vitest"
import { Effect } from "effect"
import { assertRates, monthly, onRecords } from "../rates.ts"

describe("what is sent in a month", () => {
  it("to MongoDB", async () => assertRates("docs/backends/mongodb.md", await monthly(onRecords())))

  // A read also asks for the bucket's state, and a read precedes a write. test/backends/records/clients counts both on a server.
  it("to NATS", async () => {
    const rates = await monthly(onRecords((counting, below) => ({
      read: (...args) => Effect.andThen(counting.read(...args), counting.read(...args)),
      write: (name, text, version, timeout) =>
        Effect.andThen(counting.read(name, timeout), counting.write(name, text, version, timeout)),
      watch: below.watch
    })))
    assertRates("docs/backends/nats.md", rates)
  })
})
