/** A slow step excuses only the checks that depend on it, and the law says so. */
import { assert, describe, it } from "@effect/vitest"
import { Duration, Effect, Fiber, Logger, Option, Stream } from "effect"
import { LockBackend, LockBackendError, Protocol, Throttled, Unreachable } from "effect-lock"
import * as Memory from "effect-lock/layers/Memory"
import { BackendLaws } from "effect-lock/testing"
import { TestClock } from "effect/testing"

type Service = LockBackend["Service"]
type Fault = (real: Service) => Partial<Pick<Service, "tryAcquire" | "renew" | "release" | "inspect">>

/** Checks a law on Memory, which by default has the fault only in the first run. Returns the finding and the log. */
const check = (id: string, fault: Fault, { inEveryRun = false } = {}) =>
  Effect.gen(function*() {
    const store = yield* Memory.makeStore()
    let firstKey: string | undefined
    const make = Effect.flatMap(Memory.make({ store }), (real) => {
      const faulty = { ...real, ...fault(real) }
      const serviceOf = (key: string) => inEveryRun || (firstKey ??= key) === key ? faulty : real
      return LockBackend.make({
        ...real,
        // The laws about the order of waiters apply only to a fair backend.
        capabilities: { ...real.capabilities, fair: id.startsWith("parts/") },
        tryAcquire: (request) => serviceOf(request.key).tryAcquire(request),
        renew: (request) => serviceOf(request.key).renew(request),
        release: (request) => serviceOf(request.key).release(request),
        inspect: (request) => serviceOf(request.key).inspect(request)
      })
    })
    const environment = BackendLaws.LawEnvironment.make({
      first: yield* make,
      second: yield* make,
      ttl: Duration.seconds(1),
      expirySlack: Duration.zero,
      pass: Effect.sleep
    })
    const log: Array<string> = []
    const run = yield* BackendLaws.verify(BackendLaws.all.filter((law) => law.id === id)).pipe(
      Stream.runHead,
      Effect.provideService(BackendLaws.LawEnvironment, environment),
      Effect.provide(Logger.layer([Logger.make(({ message }) => void log.push(String(message)))])),
      Effect.forkChild
    )
    while (run.pollUnsafe() === undefined) yield* TestClock.adjust("100 millis")
    return { finding: Option.getOrThrow(yield* Fiber.join(run)), log: log.filter((line) => line.startsWith("law ")) }
  })

const slowAttempts = (real: Service, millis: number): Service["tryAcquire"] => (request) =>
  Effect.delay(real.tryAcquire(request), millis)

const freesNothing: Service["release"] = () => Effect.succeed("Released")

describe("a fault that does not depend on the slow step breaks the law", () => {
  const slowRemoval = (real: Service): Service["release"] => (request) =>
    Effect.delay(real.release(request), request.unanswered ? 260 : 0)
  const renewsAnything: Fault = (real) => ({
    release: slowRemoval(real),
    renew: ({ handle, ttl }) => Effect.succeed({ _tag: "Renewed", handle, grantedTtl: ttl })
  })
  const faults: ReadonlyArray<readonly [law: string, what: string, fault: Fault, found: RegExp]> = [
    ["lease/lost-when-removed", "a removed lock is renewed", renewsAnything, /found nothing within/],
    ["lease/lost-when-taken", "another's lock is renewed", renewsAnything, /found nothing within/],
    [
      "ambiguity/acquire-reply-lost",
      "a held lock shows no holder",
      (real) => ({ tryAcquire: slowAttempts(real, 2000), inspect: () => Effect.succeed([]) }),
      /found nobody$/
    ],
    [
      "ambiguity/acquire-duplicated",
      "a release frees nothing",
      (real) => ({ tryAcquire: slowAttempts(real, 2000), release: freesNothing }),
      /found Held by/
    ],
    [
      "ambiguity/acquire-late",
      "a slow release is answered and retires no owner id",
      () => ({ release: (request) => Effect.delay(freesNothing(request), 100) }),
      /found Held by/
    ],
    [
      "parts/in-order-of-sizes",
      "more permits are granted than there are",
      (real) => ({
        tryAcquire: (request) =>
          request.willWait
            ? Effect.delay(real.tryAcquire({ ...request, key: request.ownerId }), 2100)
            : real.tryAcquire(request)
      }),
      /somebody else holds it\); found Acquired$/
    ]
  ]
  for (const [id, what, fault, found] of faults) {
    it.effect(`${id}: ${what}`, () =>
      Effect.map(check(id, fault), ({ finding, log }) => {
        assert(finding._tag === "Broken", log.join())
        assert.match(finding.violation.message, found)
        assert.deepStrictEqual([finding.excused, log], [undefined, []])
      }))
  }
})

describe("a violation that is excused is logged, and is part of the finding", () => {
  const excuses: ReadonlyArray<readonly [law: string, fault: Fault, message: RegExp]> = [
    [
      "lease/lost-when-removed",
      () => ({ release: (request) => Effect.delay(freesNothing(request), 350) }),
      /because a renewal may have undone a slow removal: expected guarded work to end; found nothing within/
    ],
    [
      "ambiguity/acquire-duplicated",
      () => ({ release: (request) => Option.isSome(request.handle) ? Effect.never : freesNothing(request) }),
      /because a slow request may have arrived late, or never: expected Acquired \(.+\); found Held by \w+/
    ]
  ]
  for (const [id, fault, message] of excuses) {
    it.effect(id, () =>
      Effect.map(check(id, fault), ({ finding, log }) => {
        assert(finding._tag === "Kept")
        assert.deepStrictEqual(finding.excused, log)
        assert.lengthOf(log, 1)
        assert.match(log[0]!, message)
      }))
  }
})

const lawsWithRefusal = ["exclusion/second-is-refused", "lease/if-available", "lease/contended"]

describe.each(lawsWithRefusal)("%s, if an attempt fails", (id) => {
  const failsIfHeld = (reason: LockBackendError["reason"], afterMillis: number): Fault => (real) => ({
    tryAcquire: (request) =>
      Effect.tap(real.tryAcquire(request), (reply) => {
        const error = new LockBackendError({ backend: "test", operation: "acquire", key: request.key, reason })
        return reply._tag === "Held" ? Effect.delay(Effect.fail(error), afterMillis) : Effect.void
      })
  })
  const closed = new Unreachable({ detail: "the connection was closed" })
  const busy = new Throttled({ detail: "busy", retryAfter: Option.none() })

  it.effect.each(
    [
      ["the backend has waited for a busy server", failsIfHeld(busy, 1700)],
      ["the connection fails after a wait", failsIfHeld(closed, 1500)],
      ["the connection fails immediately", failsIfHeld(closed, 0)]
    ] as const
  )("runs again if %s", ([, fault]) =>
    Effect.map(check(id, fault), ({ finding, log }) => {
      assert.strictEqual(finding._tag, "Kept")
      assert.match(log.join(), /because a request was slow or unanswered/)
    }))

  it.effect("is broken if the error is not retryable", () =>
    Effect.map(check(id, failsIfHeld(new Protocol({ detail: "malformed" }), 0)), ({ finding, log }) => {
      assert.deepStrictEqual([finding._tag, log], ["Broken", []])
    }))

  it.effect("is broken, and shows the error, if the connection fails in every run", () =>
    Effect.map(check(id, failsIfHeld(closed, 0), { inEveryRun: true }), ({ finding, log }) => {
      assert(finding._tag === "Broken")
      assert.match(finding.violation.found, /^no result in 5 runs.*the connection was closed/)
      assert.instanceOf(finding.violation.cause, LockBackendError)
      assert.lengthOf(log, 5)
    }))
})

describe("ambiguity/acquire-reply-lost, if an attempt fails without an injected fault", () => {
  const id = "ambiguity/acquire-reply-lost"
  const failsThirdAttempt: Fault = (real) => {
    const attempts = new Map<string, number>()
    const reason = new Unreachable({ detail: "the connection was closed" })
    return {
      tryAcquire: (request) =>
        Effect.suspend(() => {
          const { key } = request
          attempts.set(key, (attempts.get(key) ?? 0) + 1)
          return attempts.get(key) === 3
            ? Effect.fail(new LockBackendError({ backend: "test", operation: "acquire", key, reason }))
            : real.tryAcquire(request)
        })
    }
  }

  it.effect("runs again", () =>
    Effect.map(check(id, failsThirdAttempt), ({ finding, log }) => {
      assert.strictEqual(finding._tag, "Kept")
      assert.match(log.join(), /because the backend failed an attempt: expected three attempts; found 4/)
    }))

  it.effect("is broken if that happens in every run", () =>
    Effect.map(check(id, failsThirdAttempt, { inEveryRun: true }), ({ finding }) => {
      assert(finding._tag === "Broken")
      assert.match(finding.violation.found, /^no result in 5 runs.*found 4$/)
    }))
})

it.effect("a law that calls the backend directly is broken by an immediate Throttled with an unknown outcome", () => {
  const reason = new Throttled({ detail: "busy", retryAfter: Option.none() })
  const fault: Fault = () => ({
    tryAcquire: ({ key }) => Effect.fail(new LockBackendError({ backend: "test", operation: "acquire", key, reason }))
  })
  return Effect.map(check("exclusion/free-is-granted", fault), ({ finding, log }) => {
    assert.deepStrictEqual([finding._tag, log], ["Broken", []])
  })
})
