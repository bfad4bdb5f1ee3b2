/** Runs the examples, and the laws on the two custom backends. */
import { assert, describe, it } from "@effect/vitest"
import { Duration, Effect } from "effect"
import { BackendLaws, RecordLaws } from "effect-lock/testing"
import { testLaws } from "effect-lock/testing/vitest"
import { readFileSync } from "node:fs"
import * as path from "node:path"
import * as KeyValueLock from "../../examples/custom-backend/KeyValueLock.ts"
import * as KeyValueStore from "../../examples/custom-backend/KeyValueStore.ts"
import { store as twoFunctions } from "../../examples/custom-backend/twoFunctions.ts"
import { blocksOf, complaintAboutRunning } from "../support/pages/CodeBlock.ts"
import { sized } from "../support/size.ts"

const root = path.join(import.meta.dirname, "../..")
const read = (file: string) => readFileSync(path.join(root, file), "utf8")

describe("the examples", () => {
  const programs = [
    "custom-backend/main",
    "flight/main",
    "job/main",
    "leader/main",
    "leader/stopping",
    "once/main",
    "late-transaction/main",
    "several-keys/main",
    "telemetry/main",
    "two-backends/main"
  ]
  for (const program of programs) {
    it(`${program} prints its expected output`, async () => {
      const file = `examples/${program}.ts`
      assert.include(read(file), "// prints: ")
      assert.isUndefined(await complaintAboutRunning(path.join(root, file)))
    })
  }
})

describe("the page about adding a backend", () => {
  const page = "docs/adding-a-backend.md"
  const source = read("examples/custom-backend/twoFunctions.ts")

  it("the page begins with the example that the laws run on", () =>
    assert.strictEqual(blocksOf(page, read(page))[0]?.code, source))

  it("every law that the page names exists", () => {
    const known = new Set(RecordLaws.all(twoFunctions).map(({ id }) => id))
    const named = [...read(page).matchAll(/`([a-z]+\/[a-z-]+)`/g)].map(([, id = ""]) => id)
    assert.isNotEmpty(named)
    assert.deepStrictEqual(named.filter((id) => !known.has(id)), [])
  })
})

await testLaws(
  "the example backend on a key-value store",
  Effect.gen(function*() {
    const store = KeyValueStore.make()
    return BackendLaws.LawEnvironment.make({
      first: yield* KeyValueLock.make(store),
      second: yield* KeyValueLock.make(store),
      withNamespace: (namespace) => KeyValueLock.make(store, namespace),
      ttl: Duration.millis(500),
      expirySlack: Duration.millis(500),
      contenders: 20,
      acquisitions: 100,
      positions: 60
    })
  }),
  { concurrent: true }
)

await testLaws(
  "the example store of two functions",
  RecordLaws.environment(twoFunctions, {
    expirySlack: Duration.millis(500),
    contenders: 20,
    acquisitions: 100,
    positions: 60
  }),
  {
    concurrent: true,
    laws: sized({
      whole: RecordLaws.all(twoFunctions),
      // The law about ages waits for seconds.
      sample: RecordLaws.storeLaws(twoFunctions).filter(({ id }) => id !== "store/age")
    })
  }
)
