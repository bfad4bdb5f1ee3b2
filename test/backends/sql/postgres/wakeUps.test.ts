/** When a process tests its LISTEN. The client is a double, because PostgreSQL can't be made to lose one notification. */
import { assert, describe, it } from "@effect/vitest"
import { Effect, Fiber, Queue } from "effect"
import type { SqlClient } from "effect/sql/SqlClient"
import { TestClock } from "effect/testing"
import { WakeUps } from "../../../../src/backends/sql/postgres/wakeUps.ts"
import { immediately } from "../../../support/immediately.ts"

type Event = "attempt" | "wait" | "wake-up"

/** Returns how many test messages are sent once the head of the queue has got the lock after these events. */
const testsAfter = Effect.fnUntraced(function*(events: ReadonlyArray<Event>) {
  const messages = yield* Queue.unbounded<{ readonly payload: string }>()
  let tests = 0
  const client = { listen: () => Effect.succeed(messages) } as unknown as SqlClient
  const wakeUps = yield* WakeUps.make(client, (_, [, payload]) => {
    tests++
    return Effect.as(Queue.offer(messages, { payload: String(payload) }), [])
  })
  assert.isTrue(yield* wakeUps.open)
  yield* TestClock.adjust(1)
  tests = 0
  wakeUps.beginAttempt("another waiter")
  let waiting: Fiber.Fiber<void, unknown> | undefined
  for (const event of events) {
    if (event === "attempt") wakeUps.beginAttempt("head")
    else if (event === "wait") waiting = yield* Effect.forkScoped(wakeUps.awaitWakeUp("head"), immediately)
    else {
      wakeUps.wake("head")
      yield* Fiber.join(waiting!)
    }
  }
  wakeUps.onAcquired("head", true)
  yield* TestClock.adjust(1)
  return tests
})

describe("a hand-off on PostgreSQL", () => {
  const histories: ReadonlyArray<readonly [title: string, events: ReadonlyArray<Event>, tests: number]> = [
    ["sends no test message after a wake-up", ["attempt", "wait", "wake-up", "attempt"], 0],
    ["sends no test message if the attempt was repeated", ["attempt", "wait", "wake-up", "attempt", "attempt"], 0],
    ["sends no test message if the wake-up came during a poll", ["attempt", "wait", "attempt", "wake-up"], 0],
    ["tests the LISTEN if no wake-up came", ["attempt", "wait", "attempt"], 1],
    [
      "tests the LISTEN if only an earlier wake-up came",
      ["attempt", "wait", "wake-up", "attempt", "wait", "attempt"],
      1
    ]
  ]
  for (const [title, events, expected] of histories) {
    it.effect(title, () => Effect.map(testsAfter(events), (tests) => assert.strictEqual(tests, expected)))
  }
})
