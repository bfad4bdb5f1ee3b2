import { assert, describe, it } from "@effect/vitest"
import { Duration, Effect, Stream } from "effect"
import { TimedOut, Unreachable } from "effect-lock"
import type { Store, StoredText } from "effect-lock/layers/Records"
import { BackendLaws, RecordLaws } from "effect-lock/testing"
import { virtualTime } from "effect-lock/testing/vitest"
import { MemoryRecords } from "../../support/backends/memoryRecords.ts"
import { sized } from "../../support/size.ts"
import { testLaws } from "../../support/testLaws.ts"

const options = { ...virtualTime, ...sized({ whole: {}, sample: { contenders: 8, acquisitions: 20, positions: 20 } }) }

const { read, write } = new MemoryRecords().store()
const stores: Readonly<Record<string, Store>> = {
  "every function": Object.assign(new MemoryRecords(), { tellsTime: true }).store(),
  "two functions and no age": { read, write, tellsAge: false }
}

for (const [what, store] of Object.entries(stores)) {
  await testLaws(`a store with ${what} keeps the laws`, RecordLaws.environment(store, options), {
    clock: "virtual",
    laws: RecordLaws.all(store)
  })
}

describe("the laws of a store", () => {
  type Mistake = (real: Store, memory: MemoryRecords) => Partial<Store>
  const reading = (change: (found: StoredText) => Partial<StoredText>): Mistake => (real) => ({
    read: (...args) => Effect.map(real.read(...args), (found) => found && { ...found, ...change(found) })
  })
  const stamping = (change: (at: number, age: number) => number): Mistake => (real, memory) => {
    memory.tellsTime = true
    return reading(({ age = 0, writtenAt = 0 }) => ({ writtenAt: change(writtenAt, age) }))(real, memory)
  }
  const unconditional: Mistake = (_, memory) => ({ write: (name, text) => Effect.sync(() => memory.set(name, text)) })
  const closed = new Unreachable({ detail: "the connection was closed" })

  const mistakes: ReadonlyArray<readonly [law: string, what: string, Mistake]> = [
    ["reads-what-was-written", "cuts off texts", reading(({ text }) => ({ text: text.slice(0, 4000) }))],
    ["reads-what-was-written", "quotes versions in read only", reading(({ version }) => ({ version: `"${version}"` }))],
    ["reads-what-was-written", "throws", () => ({ read: () => assert.fail("thrown") })],
    ["reads-what-was-written", "is never reachable", () => ({ read: () => Effect.fail(closed) })],
    ["creates-once", "ignores conditions", unconditional],
    ["refuses-old-versions", "ignores conditions", unconditional],
    ["one-writer-wins", "compares and writes in two steps", (real, memory) => ({
      write: (name, text, version, timeout) =>
        Effect.map(real.read(name, timeout), (found) => found?.version === version ? memory.set(name, text) : undefined)
    })],
    ["keeps-names-apart", "cuts off names", (real) => ({
      read: (name, ...rest) => real.read(name.slice(0, 255), ...rest),
      write: (name, ...rest) => real.write(name.slice(0, 255), ...rest)
    })],
    ["age", "rounds ages up to seconds", reading(({ age = 0 }) => ({ age: Math.ceil(age / 1000) * 1000 }))],
    ["age", "counts in seconds", reading(({ age = 0 }) => ({ age: age / 1000 }))],
    ["age", "stamps only the first write", unconditional],
    ["written-at", "reports a date", stamping((at) => new Date(at) as never)],
    ["written-at", "counts in seconds", stamping((at) => at / 1000)],
    ["written-at", "has whole seconds without declaring it", stamping((at) => Math.floor(at / 1000) * 1000)],
    ["written-at", "reports the time of the read", stamping((at, age) => at + age)],
    [
      "remove",
      "removes any version",
      (_, { entries }) => ({ remove: (name) => Effect.sync(() => entries.delete(name)) })
    ],
    ["remove", "counts versions from 1 again", (_, { entries }) => ({
      write: (name, text, version) =>
        Effect.sync(() =>
          entries.get(name)?.version === version
            ? entries.set(name, { text, version: String(Number(version ?? 0) + 1), at: 0 }).get(name)
            : undefined
        )
    })],
    ["list", "treats % as a wildcard", (real) => ({ list: (prefix) => real.list!(prefix.split("%")[0]!) })],
    ["watch", "ignores the version", (real) => ({ watch: (name) => real.watch!(name, undefined) })],
    ["watch", "reports no changes", () => ({ watch: () => Stream.empty })],
    [
      "keeps-unknown-fields",
      "drops unknown fields",
      reading(({ text }) => ({ text: JSON.stringify({ ...JSON.parse(text), later: undefined }) }))
    ]
  ]

  it.effect("store/age accepts ages that are all too high by the same amount", () =>
    Effect.gen(function*() {
      const memory = new MemoryRecords()
      const store = memory.store(reading(({ age = 0 }) => ({ age: age + 5000 }))(memory.store(), memory))
      yield* RecordLaws.storeLaws(store).find((law) => law.id === "store/age")!.check.pipe(
        Effect.provideServiceEffect(BackendLaws.LawEnvironment, RecordLaws.environment(store, options))
      )
    }))

  for (const reason of [closed, new TimedOut({ detail: "no reply", after: Duration.seconds(1) })]) {
    it.effect(`a law runs again after one read fails with ${reason._tag}`, () =>
      Effect.gen(function*() {
        const real = new MemoryRecords().store()
        let reads = 0
        const store: Store = { ...real, read: (...args) => reads++ === 0 ? Effect.fail(reason) : real.read(...args) }
        const [finding] = yield* BackendLaws.verify(RecordLaws.storeLaws(store).slice(0, 1)).pipe(
          Stream.runCollect,
          Effect.provideServiceEffect(BackendLaws.LawEnvironment, RecordLaws.environment(real, options))
        )
        assert(finding?._tag === "Kept")
        assert.include(finding.excused?.join(), reason.detail)
      }))
  }

  for (const [id, what, mistake] of mistakes) {
    it.effect(`store/${id} fails on a store that ${what}`, () =>
      Effect.gen(function*() {
        const memory = new MemoryRecords()
        const store = memory.store(mistake(memory.store(), memory))
        const violation = yield* RecordLaws.storeLaws(store).find((law) => law.id === `store/${id}`)!.check.pipe(
          Effect.flip,
          Effect.provideServiceEffect(BackendLaws.LawEnvironment, RecordLaws.environment(store, options))
        )
        assert.strictEqual(violation.law, `store/${id}`)
      }))
  }
})
