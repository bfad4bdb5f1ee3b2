/** Replicas on both versions of Effect share their jobs and an election, while the active one is killed. */
import { assert } from "@effect/vitest"
import { Effect, Stream } from "effect"
import { type Child, kill, start } from "../support/children.ts"
import { until } from "../support/until.ts"

interface Line {
  readonly replica: Child
  readonly event: string | undefined
  /** The due time of a run, or the fencing token of a term. */
  readonly value: string | undefined
  readonly kind: string | undefined
}

/** Each of the `scripts` is a version of replica.ts, and takes over from the one before it. */
export const failOver = Effect.fnUntraced(function*(redisUrl: string, scripts: ReadonlyArray<string>) {
  const replicas = yield* Effect.forEach(scripts, (script) => start(script, [redisUrl]))
  const lines: Array<Line> = []
  const linesOf = (event: string) => lines.filter((line) => line.event === event)
  const hasSaid = (replica: Child, event: string) => linesOf(event).some((line) => line.replica === replica)
  for (const replica of replicas) {
    yield* replica.expect("loaded")
    yield* Effect.forkScoped(Stream.runForEach(replica.rest, (text) => {
      const [event, value, kind] = text.split(" ")
      return Effect.sync(() => lines.push({ replica, event, value, kind }))
    }))
  }

  const due = String(Date.now() + 10_000)
  let active: Child | undefined
  for (const replica of replicas) {
    yield* replica.say(due)
    yield* until("the replica starts", () => hasSaid(replica, "started"))
    if (active !== undefined) {
      const before = linesOf("short").length
      yield* until("two ticks with both versions", () => linesOf("short").length >= before + 2)
      assert.isFalse(hasSaid(replica, "endless") || hasSaid(replica, "term"), "a standby is at work")
      yield* kill([active])
    }
    yield* until("the replica takes over", () => hasSaid(replica, "endless") && hasSaid(replica, "term"))
    active = replica
  }

  assert.deepStrictEqual(
    linesOf("endless").map(({ kind, value }) => [value, kind]),
    replicas.map((_, index) => [due, index === 0 ? "scheduled" : "restart"])
  )
  const ticks = linesOf("short").filter(({ kind }) => kind !== "restart").map(({ value }) => value)
  assert.deepStrictEqual(ticks, [...new Set(ticks)])
  const tokens = linesOf("term").map(({ value }) => BigInt(value!))
  assert.lengthOf(tokens, replicas.length)
  assert.isTrue(tokens.slice(1).every((token, index) => token > tokens[index]!))
}, Effect.scoped)
