/**
 * DynamoDB stamps nothing, so a writer records the service's time. A machine that is paused with both its clocks, as a
 * virtual one can be, then records a time that is long past, and other processes treat its live lease as expired.
 *
 * The processes use the test's clocks, and the service's clock advances without them.
 */
import { assert, describe, it } from "@effect/vitest"
import { Deferred, Duration, Effect, Exit, Fiber, Option } from "effect"
import { TestClock } from "effect/testing"
import type { ServerResponse } from "node:http"
import { answering, backendAt, table, tried } from "../../../../support/backends/storeLocks.ts"
import { dynalite } from "../../../../support/servers/stores.ts"

const hour = 3_600_000
const budget = Duration.seconds(9)

type Item = Record<"text" | "version" | "at", { readonly S: string }>
type Fault = (response: ServerResponse, answer: () => void) => void

/** A table of one lock and the item `clock`. Each fault replaces the answer to one write of the lock, which is applied. */
const service = Effect.gen(function*() {
  const state = {
    now: 1e12,
    item: undefined as Item | undefined,
    notes: [] as Array<number>,
    faults: [] as Array<Fault>,
    beforeRead: (answer: () => void) => answer()
  }
  let clock: Item | undefined
  const port = yield* answering((response, { headers }, body) => {
    const { ExpressionAttributeValues: values, Item, Key } = JSON.parse(body)
    const answer = (status: number, json: object) => {
      const date = new Date(state.now).toUTCString()
      return () => void response.writeHead(status, { date }).end(JSON.stringify(json))
    }
    if ((Item ?? Key)?.name.S.endsWith("/clock")) return answer(200, { Item: clock = Item ?? clock })()
    if (Item === undefined) {
      const Table = { ...table, Replicas: [{}], MultiRegionConsistency: "STRONG" }
      const isRead = String(headers["x-amz-target"]).endsWith("GetItem")
      return isRead ? state.beforeRead(answer(200, { Item: state.item })) : answer(200, { Table })()
    }
    if (values?.[":version"].S !== state.item?.version.S) {
      return answer(400, { __type: "ConditionalCheckFailedException" })()
    }
    state.item = Item
    state.notes.push(Number(Item.at.S) - 1e12)
    const fault = state.faults.shift() ?? ((_, answer) => answer())
    fault(response, answer(200, {}))
  })
  return { state, made: backendAt(dynalite.url(port)) }
})

const requestOf = (ownerId: string) => ({
  key: "k",
  ownerId,
  ttl: Duration.seconds(30),
  budget,
  metadata: {},
  willWait: false
})

const answered: Fault = (_, answer) => answer()
/** The SDK sends the write again, and the service refuses that copy. */
const cut: Fault = (response) => response.destroy()

/** Another process has written the record, so the version is no longer the writer's. */
const cutAndChanged = (state: { item: Item | undefined }): Fault => (response) => {
  state.item = { ...state.item!, version: { S: "another" } }
  response.destroy()
}

describe("DynamoDB after a machine was paused with its clocks", () => {
  it.live("the layer writes again if the answer shows that its timestamp was too early", () =>
    Effect.gen(function*() {
      const { made, state } = yield* service
      state.beforeRead = (answer) => {
        state.now += hour
        answer()
      }
      assert.strictEqual(yield* tried(made), "granted")
      // The grant, the grant again, the release; each no earlier than the end of the second that a date names.
      assert.deepStrictEqual(state.notes.map((note) => Math.floor((note - 1000) / hour)), [0, 1, 1])
    }))

  const histories: Readonly<Record<string, (state: { item: Item | undefined }) => Array<Fault>>> = {
    "its answer is lost": () => [cut],
    "its answer is lost, and another process writes the record": (state) => [cutAndChanged(state)],
    "another process writes the record before it is written again": (state) => [(response, answer) => {
      state.item = { ...state.item!, version: { S: "another" } }
      answered(response, answer)
    }]
  }
  for (const verb of ["grant", "renewal"]) {
    for (const [name, faults] of Object.entries(histories)) {
      it.effect(`a ${verb} whose timestamp is too early does not count if ${name}`, () =>
        Effect.gen(function*() {
          const { made, state } = yield* service
          const [a, b] = [yield* made, yield* made]
          const first = yield* a.tryAcquire(requestOf("first"))
          assert.strictEqual(first._tag, "Acquired")
          const lease = { ...requestOf("first"), handle: first._tag === "Acquired" ? first.handle : "" }
          // The next grant then needs no read.
          if (verb === "grant") yield* a.release({ ...lease, handle: Option.some(lease.handle), unanswered: false })
          const write = Effect.exit(
            verb === "grant" ? Effect.asVoid(a.tryAcquire(requestOf("a"))) : Effect.asVoid(a.renew(lease))
          )

          state.now += hour
          state.faults = faults(state)
          const exit = yield* write
          assert.isAbove(
            (yield* b.inspect({ key: "k", budget })).length + Number(Exit.isFailure(exit)),
            0,
            "two holders"
          )

          yield* TestClock.adjust(Duration.sum(budget, Duration.seconds(1)))
          assert.isTrue(Exit.isSuccess(yield* write))
          assert.strictEqual((yield* b.tryAcquire(requestOf("b")))._tag, "Held")
        }))
    }
  }

  it.effect("a write whose answer is lost counts if its timestamp is right", () =>
    Effect.gen(function*() {
      const { made, state } = yield* service
      state.faults = [cut]
      assert.strictEqual((yield* (yield* made).tryAcquire(requestOf("a")))._tag, "Acquired")
    }))

  it.effect("the layer does not estimate the time from an answer that a later one has overtaken", () =>
    Effect.gen(function*() {
      const { made, state } = yield* service
      const a = yield* made
      const first = yield* a.tryAcquire(requestOf("a"))
      const late = yield* Deferred.make<() => void>()
      state.beforeRead = (answer) => Deferred.doneUnsafe(late, Effect.succeed(answer)) || answer()
      const slow = yield* Effect.forkChild(a.inspect({ key: "k", budget }))
      const answer = yield* Deferred.await(late)
      state.now += hour
      yield* a.inspect({ key: "k", budget })
      answer()
      yield* Fiber.join(slow)
      yield* a.renew({ ...requestOf("a"), handle: first._tag === "Acquired" ? first.handle : "" })
      assert.deepStrictEqual(state.notes.map((note) => Math.floor((note - 1000) / hour)), [0, 1])
    }))
})
