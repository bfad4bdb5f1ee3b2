/**
 * Seeds `Math.random` for each unit test, by its title. Renewals and retries have jitter, so virtual time alone does not
 * make a test repeatable. Other tests keep real randomness, because they draw ports and names that must differ.
 */
import { Effect, Random } from "effect"
import { beforeEach } from "vitest"
import { kindOf } from "../../scripts/test/kinds.ts"

const unseeded = Math.random

beforeEach(({ task }) => {
  if (kindOf(task.file.filepath) !== "unit") return undefined
  const seeded = Effect.runSync(Random.withSeed(Random.Random, task.name))
  Math.random = () => seeded.nextDoubleUnsafe()
  return () => {
    Math.random = unseeded
  }
})
