/** The verdict of `verify` on a server that restarts, dies, slows down or denies access, in virtual time. */
import { assert, describe, it } from "@effect/vitest"
import { Clock, Duration, Effect, Logger, Option, Result, Stream } from "effect"
import { TestClock } from "effect/testing"
import { checkLaws, prepare } from "../../../src/cli/verification.ts"
import { monitorServer } from "../../../src/cli/verify/serverMonitor.ts"
import * as Memory from "../../../src/layers/Memory.ts"
import { type Implementation, LockBackend } from "../../../src/LockBackend.ts"
import {
  backendError,
  type BackendReason,
  type LockBackendError,
  Throttled,
  TimedOut,
  Unauthorized,
  Unreachable
} from "../../../src/LockError.ts"
import { all, type Finding, type Law, LawEnvironment, leaseLaws } from "../../../src/testing/BackendLaws.ts"
import { persistent } from "../../../src/testing/laws/persistent.ts"
import { sized } from "../../support/size.ts"

type Change = (real: Implementation) => Partial<Implementation>
interface Request {
  readonly key: string
  readonly budget: Duration.Duration
}
type Fault = (request: Request) => Effect.Effect<void, LockBackendError>

const failWith = (reason: BackendReason) => Effect.fail(backendError("test", "acquire", undefined, reason))
const refused: Fault = () => failWith(new Unreachable({ detail: "refused", outcome: "none" }))
const starting: Fault = () => failWith(new Throttled({ detail: "starting", retryAfter: Option.none() }))
const silent: Fault = ({ budget }) => Effect.delay(failWith(new TimedOut({ detail: "silent", after: budget })), budget)

/** Runs `fault` before each request. */
const before = (fault: Fault): Change => (real) => {
  const faulty = <R extends Request, A>(send: (request: R) => Effect.Effect<A, LockBackendError>) => (request: R) =>
    Effect.flatMap(Effect.suspend(() => fault(request)), () => send(request))
  const { inspect, release, renew, tryAcquire } = real
  return { tryAcquire: faulty(tryAcquire), renew: faulty(renew), release: faulty(release), inspect: faulty(inspect) }
}

/** An outage that begins with the laws' request number `from`. */
const outage = (fault: Fault, from: number, millis = Infinity): Change => {
  let requests = 0
  let endsAt = 0
  return before((request) =>
    Effect.flatMap(Clock.currentTimeMillis, (now) => {
      if (request.key.startsWith("law-") && ++requests === from) endsAt = now + millis
      return now < endsAt ? fault(request) : Effect.void
    })
  )
}

const serverWith = (change: Change) => {
  const store = Memory.makeStoreUnsafe()
  return (namespace: string) =>
    Effect.flatMap(Memory.make({ store, namespace }), (real) => LockBackend.make({ ...real, ...change(real) }))
}

const runClock = Effect.forkChild(Effect.forever(TestClock.adjust(100)))
const pass = (duration: Duration.Duration) => Effect.sleep(Duration.max(duration, Duration.millis(50)))
const laws = (...ids: ReadonlyArray<string>): ReadonlyArray<Law> => ids.map((id) => all.find((law) => law.id === id)!)

/** The messages of the broken laws, and the reason of the error that ended the verification. */
const verdictOf = Effect.fnUntraced(function*<R>(findings: Stream.Stream<Finding, LockBackendError, R>) {
  const broken: Array<string> = []
  const result = yield* Effect.result(
    Stream.runForEach(
      findings,
      (finding) => Effect.sync(() => finding._tag === "Broken" && broken.push(finding.violation.message))
    )
  )
  return { broken, error: Result.isFailure(result) ? result.failure.reason._tag : undefined }
}, Effect.provide(Logger.layer([])))

const verifyAll = (change: Change) =>
  verdictOf(Stream.unwrap(Effect.map(prepare(serverWith(change), pass), ({ findings }) => findings)))

const verify = Effect.fnUntraced(
  function*(laws: ReadonlyArray<Law>, change: Change) {
    const open = serverWith(change)
    const monitor = yield* monitorServer([yield* open("")])
    const withNamespace = (namespace: string) => Effect.flatMap(open(namespace), monitor.observe)
    const [first, second] = [yield* withNamespace(""), yield* withNamespace("")]
    const sizes = { contenders: 4, acquisitions: 4, positions: 2, ttl: Duration.seconds(2) }
    const environment = LawEnvironment.make({ first, second, withNamespace, pass, ...sizes })
    return yield* Effect.provideService(verdictOf(checkLaws(laws, monitor)), LawEnvironment, environment)
  },
  Effect.scoped,
  Effect.provide(Logger.layer([]))
)

describe("an outage", () => {
  const restarts = [["refuses connections", refused, 3], ["answers that it is starting", starting, 20]] as const
  for (const [what, fault, seconds] of restarts) {
    it.effect(`a law passes if, at one of its first requests, the server ${what} for ${seconds} seconds`, () =>
      Effect.gen(function*() {
        yield* runClock
        const runs = sized({ whole: [...all, persistent], sample: leaseLaws }).flatMap((law) =>
          sized({ whole: [1, 2, 3, 4, 5, 6], sample: [2, 4] }).map((from) =>
            verify([law], outage(fault, from, seconds * 1000))
          )
        )
        const verdicts = yield* Effect.all(runs, { concurrency: 50 })
        assert.deepStrictEqual(verdicts.flatMap(({ broken, error }) => error ?? broken), [])
      }))
  }

  for (const [error, fault, seconds] of [["Unreachable", refused, 60], ["TimedOut", silent, 180]] as const) {
    it.effect(`a server that stays down is reported as ${error} within ${seconds} seconds`, () =>
      Effect.gen(function*() {
        yield* runClock
        assert.deepStrictEqual(yield* verifyAll(outage(fault, 30)), { broken: [], error })
        assert.isBelow(yield* Clock.currentTimeMillis, seconds * 1000)
      }))
  }

  it.effect("a clean-up whose request has no timeout, as on SQL, does not keep the verification from ending", () =>
    Effect.gen(function*() {
      yield* runClock
      const verdict = yield* verify(laws("exclusion/keys-are-independent"), outage(() => Effect.sleep("5 minutes"), 3))
      assert.deepStrictEqual(verdict, { broken: [], error: "TimedOut" })
      assert.isBelow(yield* Clock.currentTimeMillis, 180_000)
    }))

  it.effect("a server that takes 25 seconds for each answer is not taken for dead", () =>
    Effect.gen(function*() {
      yield* runClock
      const slow: Fault = (request) => Duration.toSeconds(request.budget) > 25 ? Effect.sleep(25_000) : silent(request)
      const verdict = yield* verify(laws("exclusion/free-is-granted"), outage(slow, 1))
      assert.deepStrictEqual(verdict, { broken: [], error: undefined })
    }))

  it.effect("a violation is reported although its clean-up and an earlier law still wait for the dead server", () =>
    Effect.gen(function*() {
      yield* runClock
      let isDead = false
      const dies = before((request) => {
        if (!isDead) return Effect.void
        return Effect.delay(refused(request), request.key.startsWith("law-") ? "1 minute" : 0)
      })
      const { broken, error } = yield* verify(laws("expiry/after-ttl", "exclusion/second-is-refused"), (real) =>
        dies({
          ...real,
          tryAcquire: (request) =>
            Effect.filterOrElse(real.tryAcquire(request), ({ _tag }) => _tag === "Acquired", () => {
              isDead = true
              return real.tryAcquire({ ...request, key: "elsewhere" })
            })
        }))
      assert.match(broken.join("\n"), /^law exclusion\/second-is-refused .*found Acquired$/)
      assert.strictEqual(error, "Unreachable")
    }))
})

describe.each([false, true])("a missing permission (haveWorked: %s)", (haveWorked) => {
  const denied = failWith(new Unauthorized({ detail: "denied", haveWorked }))
  const verdict = { broken: [], error: "Unauthorized" as const }

  it.effect("to write ends the verification at once", () =>
    Effect.map(verifyAll(() => ({ tryAcquire: () => denied })), (found) => assert.deepStrictEqual(found, verdict)))

  it.effect("to list or release locks breaks no law", () =>
    Effect.gen(function*() {
      yield* runClock
      assert.deepStrictEqual(
        yield* verify(laws("parts/listed"), () => ({ list: () => Stream.fromEffect(denied) })),
        verdict
      )
      assert.deepStrictEqual(yield* verify(laws("lease/early-release"), () => ({ release: () => denied })), verdict)
    }))
})

describe("persistent locks", () => {
  const limitedTo = (max: Duration.Duration): Change => (real) => ({
    renew: (request) => real.renew({ ...request, ttl: Duration.min(request.ttl, max) })
  })
  it.effect.each<readonly [string, Change, RegExp]>([
    ["limits an extension to five minutes", limitedTo(Duration.minutes(5)), /expected almost 24 hours/],
    ["ignores an extension", limitedTo(Duration.seconds(1)), /found Acquired/],
    ["finds no grant by its token", () => ({ findHandle: () => Effect.undefined }), /found none/],
    ["ignores the release", () => ({ release: () => Effect.succeed("Released") }), /found Held/]
  ])("their law fails if the server %s", ([, change, message]) =>
    Effect.gen(function*() {
      yield* runClock
      assert.match((yield* verify([persistent], change)).broken.join(), message)
    }))

  it.effect("verify checks their law, and users' suites do not", () =>
    Effect.gen(function*() {
      assert.notInclude(all, persistent)
      assert.strictEqual((yield* prepare(serverWith(() => ({})))).total, all.length + 1)
    }))
})
