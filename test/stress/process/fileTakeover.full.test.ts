import { NodeServices } from "@effect/platform-node"
import { assert, describe, it } from "@effect/vitest"
import { Effect, FileSystem } from "effect"
import { type Child, deathIsProvable, kill, start } from "../../support/children.ts"
import { sized } from "../../support/size.ts"

interface Grant {
  readonly key: string
  readonly token: bigint
  /** `created`: the holder was alone. `there`: the lock had another holder. `untrusted`: the check came too late. */
  readonly marker: string
  readonly renewal: string
}

/** Locks of each of two rounds. */
const keys = sized({ whole: 1000, sample: 20 })
const stale = 2 * keys

describe.skipIf(!deathIsProvable)(
  "takeovers of dead processes' locks by 8 processes, 4 of them blocking",
  () => {
    it.live(
      `${stale.toLocaleString("en")} stale locks are taken over by one process each, with growing fencing tokens`,
      () =>
        Effect.gen(function*() {
          const rounds = yield* takeovers({ rounds: 2, keys, link: "exclusive" })
          const faults = findViolations(rounds)
          assert.deepStrictEqual(faults, [])
          for (const grants of rounds) {
            assert.strictEqual(new Set(grants.map(({ key }) => key)).size, keys)
            assert.strictEqual(grants.length, keys)
            assert.deepStrictEqual(grants.filter(({ renewal }) => renewal !== "Renewed"), [])
          }
          assert.strictEqual(rounds.slice(1).flat().length, stale)
        }).pipe(Effect.scoped, Effect.provide(NodeServices.layer))
    )

    it.live("control: the checker reports two holders and falling tokens if takeovers are not exclusive", () =>
      Effect.gen(function*() {
        const keys = 50
        const [, grants = []] = yield* takeovers({ rounds: 1, keys, link: "replacing" })
        const faults = findViolations([grants])
        // All have found each lock free before one of them takes it, and then all of them do. Which token the next one
        // sees depends on how far the one before it has come.
        for (const key of Array.from({ length: keys }, (_, index) => `k${index}`)) {
          assert.include(faults, `${key}: two holders`)
        }
        assert.isTrue(faults.some((fault) => / token .* was granted after /.test(fault)), faults.join("\n"))
      }).pipe(Effect.scoped, Effect.provide(NodeServices.layer)))
  }
)

// -----------------------------------------------------------------------------
// internal
// -----------------------------------------------------------------------------

/** What was granted in each round. In the first, one process takes every lock; in each later one, 8 race for them. */
const takeovers = Effect.fn(function*(
  options: { readonly rounds: number; readonly keys: number; readonly link: "exclusive" | "replacing" }
) {
  const fs = yield* FileSystem.FileSystem
  const directory = yield* fs.makeTempDirectoryScoped({ prefix: "effect-lock-" })
  const evidence = yield* fs.makeTempDirectoryScoped({ prefix: "effect-lock-evidence-" })
  const found: Array<ReadonlyArray<Grant>> = []
  for (let round = 0; round <= options.rounds; round++) {
    const args = [directory, evidence, String(round), String(options.keys), options.link]
    const children = yield* Effect.all(
      Array.from(
        { length: round === 0 ? 1 : 8 },
        (_, index) => start(import.meta.resolve("./takeoverWorker.ts"), [...args, String(index % 2 === 1)])
      )
    )
    for (const child of children) yield* child.expect("ready")
    for (const child of children) yield* child.say("go")
    found.push((yield* Effect.forEach(children, grantsOf, { concurrency: "unbounded" })).flat())
    // They die with what they hold: the next round's stale locks.
    yield* kill(children)
  }
  return found
})

const grantsOf = Effect.fn(function*(child: Child) {
  const grants: Array<Grant> = []
  for (;;) {
    const [word, key = "", token = "", marker = "", renewal = ""] = yield* child.hear
    if (word === "done") return grants
    assert.strictEqual(word, "grant")
    grants.push({ key, token: BigInt(token), marker, renewal })
  }
})

/** Reports two holders and tokens that do not grow. Rounds are in order, and each has one grant per key. */
const findViolations = (rounds: ReadonlyArray<ReadonlyArray<Grant>>): ReadonlyArray<string> => {
  const faults: Array<string> = []
  const highest = new Map<string, bigint>()
  for (const { key, token, marker } of rounds.flat()) {
    if (marker === "there") faults.push(`${key}: two holders`)
    else if (marker !== "created") {
      faults.push(`${key}: the lease expired before its holder could check that it was alone`)
    }
    const before = highest.get(key)
    if (before !== undefined && token <= before) faults.push(`${key}: token ${token} was granted after ${before}`)
    else highest.set(key, token)
  }
  return faults
}
