import { assert, describe, it } from "@effect/vitest"
import { Effect, Exit, Fiber, Scope } from "effect"
import { TestClock } from "effect/testing"
import type { RedisClient } from "../../../../src/backends/redis/connection/client.ts"
import { Inbox } from "../../../../src/backends/redis/waiting/wakeUps.ts"
import { Unreachable } from "../../../../src/LockError.ts"
import { immediately } from "../../../support/immediately.ts"

/** An inbox on a fake client. */
const start = (subscribe?: Effect.Effect<void, Unreachable>) =>
  Effect.gen(function*() {
    const server = {
      subscriptions: [] as Array<string>,
      send: (_message: string) => {},
      reconnect: () => {},
      declined: [] as Array<string>,
      resubscribed: [] as Array<boolean>
    }
    const client = {
      subscribe: (channel: string, onMessage: (message: string) => void, onReconnect: () => void) =>
        Effect.andThen(
          subscribe ?? Effect.void,
          Effect.sync(() => {
            server.subscriptions.push(channel)
            server.send = onMessage
            server.reconnect = onReconnect
          })
        ),
      resubscribe: (again: boolean) => void server.resubscribed.push(again),
      subscriptionError: "no password"
    } as unknown as RedisClient
    const inbox = new Inbox(
      client,
      "lock:n:i:",
      yield* Effect.context<Scope.Scope>(),
      (owner, fence, record) => Effect.sync(() => void server.declined.push(`${owner} ${fence} ${record}`))
    )
    return { server, inbox }
  })

const isOver = (fiber: Fiber.Fiber<unknown, unknown>) =>
  Effect.map(Effect.yieldNow, () => fiber.pollUnsafe() !== undefined)

describe("the inbox for wake-ups", () => {
  it.effect("concurrent calls of open subscribe once", () =>
    Effect.gen(function*() {
      const { inbox, server } = yield* start(Effect.yieldNow)
      yield* Effect.all([inbox.open, inbox.open, inbox.open], { concurrency: "unbounded", discard: true })
      yield* inbox.open
      assert.deepStrictEqual(server.subscriptions, [`lock:n:i:${inbox.id}`])
      assert.isTrue(inbox.isOpen)
    }))

  it.effect("a caller that is interrupted while it subscribes does not cancel the subscription for the others", () =>
    Effect.gen(function*() {
      const { inbox, server } = yield* start(Effect.sleep(0).pipe(Effect.andThen(Effect.yieldNow)))
      const one = yield* Effect.forkChild(inbox.open, immediately)
      const two = yield* Effect.forkChild(inbox.open, immediately)
      yield* Fiber.interrupt(one)
      yield* Fiber.join(two)
      assert.lengthOf(server.subscriptions, 1)
    }))

  it.effect("the next open retries a failed subscription", () =>
    Effect.gen(function*() {
      let failing = true
      const { inbox } = yield* start(
        Effect.suspend(() => failing ? Effect.fail(new Unreachable({ detail: "down" })) : Effect.void)
      )
      assert.isTrue(Exit.isFailure(yield* Effect.exit(inbox.open)))
      assert.isFalse(inbox.isOpen)
      failing = false
      yield* inbox.open
      assert.isTrue(inbox.isOpen)
    }))

  it.effect("a wake-up that arrives before the waiter awaits it is not missed", () =>
    Effect.gen(function*() {
      const { inbox, server } = yield* start()
      yield* inbox.open
      inbox.enter("a", "1000", "{}")
      server.send("a|7|lock:n:{k}")
      yield* inbox.awaitWakeUp("a")
      // A new attempt needs a new wake-up.
      inbox.enter("a", "1000", "{}")
      const wakeUp = yield* Effect.forkChild(inbox.awaitWakeUp("a"), immediately)
      assert.isFalse(yield* isOver(wakeUp))
      server.send("a|7|lock:n:{k}")
      yield* Fiber.join(wakeUp)
    }))

  it.effect("a waiter that awaits its wake-up before it is queued is still woken", () =>
    Effect.gen(function*() {
      const { inbox, server } = yield* start()
      const wakeUp = yield* Effect.forkChild(inbox.awaitWakeUp("a"), immediately)
      yield* inbox.open
      assert.strictEqual(inbox.enter("a", "1000", "{}"), `${inbox.id}|1000|a|{}`)
      server.send("a|7|lock:n:{k}")
      yield* Fiber.join(wakeUp)
    }))

  it.effect("the inbox declines wake-ups for unknown waiters and for those that gave up", () =>
    Effect.gen(function*() {
      const { inbox, server } = yield* start()
      yield* inbox.open
      server.send("nobody|7|lock:n:{k}")
      inbox.enter("quitter", "1000", "{}")
      assert.strictEqual(inbox.leave("quitter"), `${inbox.id}|1000|quitter|{}`)
      server.send("quitter|7|lock:n:{k}")
      for (const not of ["no message of ours", "nobody|lock:n:{k}", "nobody||lock:n:{k}", "7|lock"]) server.send(not)
      yield* Effect.yieldNow
      assert.deepStrictEqual(server.declined, ["nobody 7 lock:n:{k}", "quitter 7 lock:n:{k}"])
    }))

  it.effect("the inbox resubscribes if the server that refused an attempt does not see its subscription", () =>
    Effect.gen(function*() {
      const { inbox, server } = yield* start()
      yield* inbox.open
      for (let time = 0; time < 3; time++) {
        assert.isUndefined(inbox.problem)
        inbox.enter("a", "1000", "{}")
        inbox.onNoSubscriber("a")
      }
      assert.match(inbox.problem ?? "", /fall back to polling.*no password/)
      inbox.enter("a", "1000", "{}")
      inbox.onQueued("a")
      assert.isUndefined(inbox.problem)
      inbox.enter("a", "1000", "{}")
      inbox.onNoSubscriber("a")
      assert.deepStrictEqual(server.resubscribed, [false, true, true, false])
    }))

  it.effect("the inbox resubscribes if a claimed reservation's wake-up never comes, but not if it is slightly late", () =>
    Effect.gen(function*() {
      const { inbox, server } = yield* start()
      yield* inbox.open
      const claim = (owner: string, fence: string) => {
        inbox.onClaimed(owner, fence)
        inbox.delete(owner)
      }
      const later = TestClock.adjust("150 millis")
      // The wake-up comes before the claim.
      inbox.enter("a", "1000", "{}")
      server.send("a|7|lock:n:{k}")
      inbox.enter("a", "1000", "{}")
      claim("a", "7")
      yield* later
      // The wake-up comes just after the claim.
      inbox.enter("c", "1000", "{}")
      claim("c", "9")
      server.send("c|9|lock:n:{k}")
      yield* later
      assert.deepStrictEqual(server.resubscribed, [])
      assert.deepStrictEqual(server.declined, [])
      // The wake-up never comes.
      inbox.enter("d", "1000", "{}")
      server.send("d|9|lock:n:{k}")
      inbox.enter("d", "1000", "{}")
      claim("d", "10")
      yield* later
      assert.deepStrictEqual(server.resubscribed, [false])
    }))

  it.effect("a reconnect wakes all waiters, and forgets those that gave up", () =>
    Effect.gen(function*() {
      const { inbox, server } = yield* start()
      yield* inbox.open
      for (const owner of ["a", "b", "quitter"]) inbox.enter(owner, "1000", "{}")
      inbox.leave("quitter")
      server.reconnect()
      yield* inbox.awaitWakeUp("a")
      yield* inbox.awaitWakeUp("b")
      assert.strictEqual(inbox.size, 2)
      inbox.delete("a")
      inbox.delete("b")
      assert.strictEqual(inbox.size, 0)
    }))

  it.effect("closing the inbox interrupts a pending subscription", () =>
    Effect.gen(function*() {
      const scope = yield* Scope.make()
      const { inbox } = yield* Scope.provide(start(Effect.never), scope)
      const opening = yield* Effect.forkChild(Effect.exit(inbox.open), immediately)
      yield* Scope.close(scope, Exit.void)
      assert.isTrue(Exit.isFailure(yield* Fiber.join(opening)))
    }))
})
