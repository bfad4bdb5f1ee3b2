/** After a refusal, a process reads a lock before it writes, because a refused create may count as a change. */
import { assert, it } from "@effect/vitest"
import { Effect } from "effect"
import { reasonOf } from "../../support/backends/operations.ts"
import { GcsServer, problem } from "../../support/servers/GcsServer.ts"
import { open } from "./gcsLocks.ts"

const afterRefusal = Effect.gen(function*() {
  const server = new GcsServer()
  const [holder, skipper] = [yield* open(server), (yield* open(server)).with({ willWait: false })]
  const { handle } = yield* holder.acquire("holder")
  yield* skipper.expectRefusal("first")
  yield* skipper.release("first")
  server.methods()
  return { server, skipper, release: Effect.map(holder.release("holder", handle), () => server.methods()) }
})

const forbidden = { _tag: "Answer", reply: problem(403, "forbidden"), applied: false } as const

it.effect("later callers of a process that was refused send only a read", () =>
  Effect.gen(function*() {
    const { server, skipper } = yield* afterRefusal
    for (const ownerId of ["second", "third"]) yield* skipper.expectRefusal(ownerId)
    assert.deepStrictEqual(server.methods(), ["get", "get"])
    yield* skipper.acquire("fourth", { key: "other" })
    assert.deepStrictEqual(server.methods(), ["insert"])
  }))

it.effect("only the first acquisition after a refusal costs a read", () =>
  Effect.gen(function*() {
    const { release, server, skipper } = yield* afterRefusal
    yield* release
    for (const ownerId of ["second", "third"]) yield* skipper.release(ownerId, (yield* skipper.acquire(ownerId)).handle)
    assert.deepStrictEqual(server.methods(), ["get", "insert", "delete", "insert", "delete"])
  }))

it.effect("a role that gets 403 for a missing object still gets the free lock", () =>
  Effect.gen(function*() {
    const { release, server, skipper } = yield* afterRefusal
    yield* release
    server.failNext("get", forbidden)
    yield* skipper.acquire("second")
  }))

it.effect("a role that may not read a held lock gets an error, and no refusal", () =>
  Effect.gen(function*() {
    const { server, skipper } = yield* afterRefusal
    server.settings.forbidden.add("get")
    assert.strictEqual((yield* reasonOf(skipper.tryAcquire("second")))._tag, "Unauthorized")
  }))
