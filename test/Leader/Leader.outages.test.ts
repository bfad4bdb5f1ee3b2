/** What a candidate reports while its server fails. */
import { assert, it } from "@effect/vitest"
import { Duration, Effect, Layer, Logger, Option } from "effect"
import {
  Leader,
  LockBackend,
  LockBackendError,
  Misconfigured,
  Throttled,
  TimedOut,
  Unauthorized,
  Unreachable
} from "effect-lock"
import * as Memory from "effect-lock/layers/Memory"
import { TestClock } from "effect/testing"

type Reason = LockBackendError["reason"]

const refused = new Unreachable({ detail: "connection refused", outcome: "none" })
const timeout = new TimedOut({ detail: "no reply", after: Duration.seconds(1) })
const fullDisk = new Throttled({ detail: "full disk", outcome: "none", retryAfter: Option.none() })
const wrongPassword = new Unauthorized({ detail: "wrong password", outcome: "none" })
const changedPassword = new Unauthorized({ detail: "changed password", outcome: "none", haveWorked: true })
const readOnly = new Unauthorized({ detail: "read-only user", outcome: "none" })
const missingTable = new Misconfigured({ detail: "missing table", outcome: "none" })
const denied = (request: number) => new Unauthorized({ detail: `denied request ${request}`, outcome: "none" })

/** Starts a candidate whose server fails with `first`. `failWith` changes that error, or ends the failures. */
const candidate = Effect.fnUntraced(function*(first: Reason, { readsWork = false } = {}) {
  let reason: Reason | undefined = first
  const store = Memory.makeStoreUnsafe()
  const real = yield* Memory.make({ store })
  const unlessFailing = <A>(send: Effect.Effect<A, LockBackendError>) =>
    reason === undefined ? send : Effect.fail(new LockBackendError({ backend: "test", operation: "acquire", reason }))
  const backend = yield* LockBackend.make({
    ...real,
    tryAcquire: (request) => unlessFailing(Effect.suspend(() => real.tryAcquire(request))),
    inspect: (request) => readsWork ? real.inspect(request) : unlessFailing(real.inspect(request))
  })
  const lines: Array<string> = []
  const logger = Logger.make(({ logLevel, message }) => {
    if (/leader/.test(String(message))) lines.push(`${logLevel} ${String(message).split(": ").at(-1)}`)
  })
  const leader = yield* Effect.provide(Leader.on(backend).make("k"), Logger.layer([logger]))
  const rival = Layer.build(Leader.on(yield* Memory.make({ store })).layer("k", () => Effect.never))
  const failWith = (next: Reason | undefined) =>
    Effect.andThen(Effect.sync(() => reason = next), TestClock.adjust("50 seconds"))
  yield* failWith(first)
  return { leader, lines, rival, failWith }
})

const resumed = "Info the election of leader \"k\" has resumed"

const histories: ReadonlyArray<readonly [string, ReadonlyArray<Reason>, ReadonlyArray<string>]> = [
  ["an outage ends in a wrong password", [refused, wrongPassword], ["Warn connection refused", "Error wrong password"]],
  [
    "an outage ends in a changed password",
    [refused, changedPassword],
    ["Warn connection refused", "Warn changed password"]
  ],
  ["an outage ends in a missing table", [refused, missingTable], ["Warn connection refused", "Error missing table"]],
  ["an outage ends in a full disk", [refused, fullDisk], ["Warn connection refused", "Warn full disk"]],
  [
    "the right password lacks a permission",
    [wrongPassword, readOnly],
    ["Error wrong password", "Error read-only user"]
  ],
  ["refusals and timeouts alternate", [refused, timeout, refused, timeout], ["Warn connection refused"]],
  ["each refusal has its own request id", [denied(1), denied(2), denied(3)], ["Error denied request 1"]],
  [
    "outages interrupt a wrong password",
    [wrongPassword, refused, wrongPassword, timeout, wrongPassword],
    ["Error wrong password", "Warn connection refused", "Error wrong password"]
  ]
]

for (const [name, [first, ...later], expected] of histories) {
  it.effect(`the log and the status name the error that matters if ${name}`, () =>
    Effect.gen(function*() {
      const { failWith, leader, lines } = yield* candidate(first!)
      yield* Effect.forEach(later, failWith)
      assert.deepStrictEqual(lines, expected)
      const status = yield* leader.status
      assert(status._tag === "Follower")
      assert.include(expected.at(-1), Option.getOrThrow(status.outage).reason.detail)
      yield* failWith(undefined)
      assert.deepStrictEqual(lines, [...expected, resumed])
      assert.strictEqual((yield* leader.status)._tag, "Leader")
    }))
}

for (const [reason, line] of [[fullDisk, "Warn full disk"], [readOnly, "Error read-only user"]] as const) {
  for (const role of ["Leader", "Follower"]) {
    it.effect(`with a ${reason.detail}, a candidate is unhealthy until writes work, and then resumes as ${role}`, () =>
      Effect.gen(function*() {
        const { failWith, leader, lines, rival } = yield* candidate(reason, { readsWork: true })
        yield* TestClock.adjust("2 minutes")
        assert.deepStrictEqual(lines, [line])
        assert.strictEqual((yield* Effect.flip(leader.health)).reason, "CannotCampaign")
        if (role === "Follower") yield* Effect.andThen(rival, failWith(reason))
        yield* failWith(undefined)
        assert.deepStrictEqual(lines, [line, resumed])
        yield* leader.health
        assert.strictEqual((yield* leader.status)._tag, role)
      }))
  }
}

it.effect("a candidate sends no attempt while the server does not even answer reads", () =>
  Effect.gen(function*() {
    let attempts = 0
    const fail = Effect.fail(new LockBackendError({ backend: "test", operation: "acquire", reason: timeout }))
    const tryAcquire = () => Effect.andThen(Effect.sync(() => attempts++), fail)
    const backend = yield* LockBackend.make({ ...yield* Memory.make(), tryAcquire, inspect: () => fail })
    yield* Effect.provide(Leader.on(backend).make("k", { outageBudget: 0 }), Logger.layer([]))
    yield* TestClock.adjust("2 minutes")
    assert.strictEqual(attempts, 1)
  }))
