/**
 * Random callers and outages in two processes, in virtual time. Errors are checked only by the server's replies and
 * by who held the lock.
 */
import { assert } from "@effect/vitest"
import { Clock, Duration, Effect, Exit, Fiber, Option } from "effect"
import type * as Core from "effect-lock"
import type * as Memory from "effect-lock/layers/Memory"
import { TestClock } from "effect/testing"
import { Draw } from "./corpus.ts"

/** The library as it is, or changed. */
export interface Library {
  readonly core: typeof Core
  readonly memory: typeof Memory
}

interface Caller {
  readonly process: number
  readonly at: number
  /** Milliseconds; `undefined` for a caller that takes the lock only if it is free. */
  readonly wait: number | undefined
  readonly outageBudget: number
  readonly holds: number
}

interface Outage {
  readonly process: number
  readonly from: number
  readonly to: number
  readonly as: "refused" | "silent" | "reply lost"
}

/** A request that the server saw, or should have seen. */
interface Answer {
  readonly process: number
  readonly sent: number
  /** `Infinity` while there is none. */
  at: number
  what: "Held" | "Acquired" | "none"
}

interface Stay {
  readonly process: number
  readonly from: number
  to: number
}

interface Ended {
  readonly caller: Caller
  readonly at: number
  readonly reported: "ran" | "contention" | Core.LockBackendError
}

const operationTimeout = 400

const plan = (seed: number) => {
  const draw = new Draw(seed)
  const caller = (): Caller => ({
    process: draw.below(2),
    at: draw.below(3000),
    wait: draw.of([undefined, 0, 50 + draw.below(200), 200 + draw.below(2000), 5000]),
    outageBudget: draw.of([Infinity, 100 + draw.below(3000)]),
    holds: draw.of([0, draw.below(300), draw.below(1500)])
  })
  const outage = (): Outage => {
    const from = draw.below(3000)
    return {
      process: draw.below(2),
      from,
      to: from + draw.below(2500),
      as: draw.of(["refused", "silent", "reply lost"])
    }
  }
  const callers = Array.from({ length: 2 + draw.below(5) }, caller)
  return {
    // The risky moment: a wait that ends just as another caller releases.
    callers: callers.map((each, index): Caller => {
      const other = callers[index - 1]
      if (other === undefined || each.wait === undefined || draw.chance(0.6)) return each
      const wait = other.at + other.holds + draw.of([0, 5, 10, 15]) - each.at
      return { ...each, process: other.process, wait: Math.max(0, wait) }
    }),
    outages: Array.from({ length: draw.below(4) }, outage)
  }
}

const play = ({ core, memory }: Library, { callers, outages }: ReturnType<typeof plan>) =>
  Effect.gen(function*() {
    const { Lock, LockBackend, LockBackendError, LockContended, Unreachable } = core
    const error = new LockBackendError({
      backend: "test",
      operation: "acquire",
      key: "k",
      reason: new Unreachable({ detail: "ECONNRESET" })
    })
    const clock = yield* Clock.Clock
    const began = clock.currentTimeMillisUnsafe()
    const now = () => clock.currentTimeMillisUnsafe() - began
    const store = memory.makeStoreUnsafe()
    const answers: Array<Answer> = []
    const stays: Array<Stay> = []
    const processOf = (process: number) =>
      Effect.flatMap(memory.make({ store }), (real) =>
        LockBackend.make({
          ...real,
          tryAcquire: (request) =>
            Effect.suspend(() => {
              const answer: Answer = { process, sent: now(), at: Infinity, what: "none" }
              answers.push(answer)
              const outage = outages.find((each) => each.process === process && each.from <= now() && now() < each.to)
              if (outage?.as === "silent") return Effect.never
              const reply = outage?.as === "refused" ? Effect.fail(error) : real.tryAcquire(request)
              return Effect.onExit(
                Effect.andThen(Effect.sleep("5 millis"), reply).pipe(
                  Effect.flatMap((reply) => outage === undefined ? Effect.succeed(reply) : Effect.fail(error))
                ),
                (exit) =>
                  Effect.sync(() => {
                    answer.at = now()
                    if (Exit.isSuccess(exit)) answer.what = exit.value._tag
                  })
              )
            }),
          release: (request) => Effect.andThen(Effect.sleep("5 millis"), real.release(request))
        }))
    const processes = [yield* processOf(0), yield* processOf(1)]
    const call = (caller: Caller): Effect.Effect<Ended> => {
      const { holds, outageBudget, process, wait } = caller
      const options = { ttl: "30 seconds", operationTimeout, outageBudget } as const
      const work = Effect.suspend(() => {
        const stay: Stay = { process, from: now(), to: Infinity }
        stays.push(stay)
        return Effect.ensuring(Effect.sleep(Duration.millis(holds)), Effect.sync(() => stay.to = now()))
      })
      const locked = wait === undefined
        ? Lock.guardIfAvailable(work, "k", options)
        : Effect.asSome(Lock.guard(work, "k", { ...options, wait }))
      return Effect.andThen(Effect.sleep(caller.at), Effect.exit(locked)).pipe(
        Effect.provideService(LockBackend, processes[process]!),
        Effect.map((exit): Ended => {
          if (Exit.isSuccess(exit)) {
            return { caller, at: now(), reported: Option.isSome(exit.value) ? "ran" : "contention" }
          }
          const failure = Option.getOrUndefined(Exit.findErrorOption(exit))
          if (failure instanceof LockBackendError) return { caller, at: now(), reported: failure }
          assert.instanceOf(failure, LockContended, String(failure))
          return { caller, at: now(), reported: "contention" }
        })
      )
    }
    yield* TestClock.adjust(0)
    const calls = yield* Effect.forEach(callers, (caller) => Effect.forkChild(call(caller), { startImmediately: true }))
    yield* TestClock.adjust("1 minute")
    return { answers, stays, ended: yield* Effect.forEach(calls, Fiber.join) }
  })

/** Why a caller's outcome is wrong, if it is. At the exact millisecond of an event, both outcomes are right. */
const complaint = (
  { answers, stays }: { readonly answers: ReadonlyArray<Answer>; readonly stays: ReadonlyArray<Stay> },
  { at, caller, reported }: Ended
): string | undefined => {
  if (reported === "ran") return undefined
  // The try that was under way, and the release of what it may have taken.
  if (at > caller.at + (caller.wait ?? 0) + 2 * operationTimeout + 10) {
    return "the caller failed long after its wait was over"
  }
  const ownAnswers = answers.filter(({ process }) => process === caller.process)
  const conclusive = ownAnswers.filter((answer) => answer.at <= at && answer.what !== "none").sort((a, b) =>
    a.at - b.at
  )
  const local = stays.filter(({ process }) => process === caller.process)
  if (reported === "contention") {
    const somebodyWasIn = local.some(({ from, to }) => from <= at && to >= caller.at - 10)
    if (somebodyWasIn || conclusive.at(-1)?.what === "Held") return undefined
    return "the caller reported a holder that was never seen"
  }
  if (!ownAnswers.some((answer) => answer.what === "none" && answer.sent <= at)) {
    return "the caller reported an outage that did not happen"
  }
  if (local.some(({ from, to }) => from < at && to > at)) {
    return "the caller reported an outage while a local caller held the lock"
  }
  const last = conclusive.at(-1)
  const isSpent = at - (last?.at ?? 0) >= Math.min(caller.outageBudget, at - caller.at) - 1
  if ((caller.wait ?? 0) > 0 && !isSpent && last?.what === "Held" && last.at > caller.at && last.at < at) {
    return "the caller reported an outage though the last reply was a refusal"
  }
  return undefined
}

/** The outcomes of one history's callers, and the first that is wrong. */
export const checkSeed = (library: Library, seed: number) =>
  Effect.gen(function*() {
    const scenario = plan(seed)
    const history = yield* Effect.scoped(play(library, scenario))
    const reported = history.ended.map((ended) => typeof ended.reported === "string" ? ended.reported : "outage")
    for (const ended of history.ended) {
      const wrong = complaint(history, ended)
      if (wrong === undefined) continue
      const shown = JSON.stringify({ judged: ended, ...scenario, ...history }, null, 1)
      return { reported, wrong: `seed ${seed}: ${wrong}`, shown }
    }
    return { reported, wrong: undefined, shown: "" }
  })
