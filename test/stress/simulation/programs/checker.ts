/**
 * Checks a program's history against the README's promises and the tables of docs/locks.md and docs/permits.md. Each
 * rule gives what it finds wrong. Times are milliseconds.
 */
import { isReading, type Part, whole } from "../../../../src/internal/common/contract/parts.ts"
import type { Call, Fault, History, Holding, Line } from "./history.ts"
import { callOf, partOf } from "./program.ts"

export interface Violation {
  readonly rule: string
  readonly detail: string
}

export const checkHistory = (history: History): ReadonlyArray<Violation> =>
  Object.entries(rules).flatMap(([rule, find]) => find(history).map((detail) => ({ rule, detail })))

// -----------------------------------------------------------------------------
// rules
// -----------------------------------------------------------------------------

const rules: Readonly<Record<string, (history: History) => ReadonlyArray<string>>> = {
  "a program ends, without a defect, and leaves nothing running": ({ wrongs }) => wrongs,

  "work runs only beside work that its lock allows": (history) =>
    history.works.flatMap(({ began, from, holdings }) => {
      const running = history.works.filter((work) => work.began <= began && work.ended > began)
      return holdings.flatMap(({ key }) => {
        const counting = running.flatMap(({ holdings, watched }) =>
          holdings.filter((each) =>
            each.key === key && !isBroken(history, each, from) && (watched.includes(each) || lostAt(each) > from)
          )
        )
        // Two fibers may work under one lease.
        return fit([...new Set(counting)].map(({ part }) => part))
          ? []
          : `at ${from}: ${counting.map(nameOf).join(" and ")}`
      })
    }),

  "work that loses its lock is stopped": (history) =>
    history.works.flatMap(({ from, stoppedAt, watched }) =>
      watched.filter((each) => stoppedAt > Math.max(from, lostAt(each)) + tick)
        .map((each) => `${nameOf(each)} was lost at ${lostAt(each)}, and its work ran until ${stoppedAt}`)
    ),

  "a guard or a watched scope whose lease was lost does not succeed": ({ holdings }) =>
    holdings.filter((each) =>
      each.isWatched && each.hasSucceeded && each.call.hasScopeFailed !== true &&
      lostAt(each) < (each.closingAt ?? each.until) - tick
    ).map(nameOf),

  "a loss is logged, with a warning if the work continues": ({ holdings, works }) =>
    holdings.filter((holding) => {
      const { guards, isWatched, loss } = holding
      if (loss === undefined) return false
      if (loss.line === undefined) return true
      const { at, text } = loss.line
      const hasWarning = /goes on without the lock.*Lock\.stopOnLoss/.test(text)
      if (isWatched || guards.some(({ from, until }) => from < at && at < until)) return hasWarning
      const goesOn = works.some((work) =>
        work.holdings.includes(holding) && work.from <= at && work.stoppedAt > at + tick
      )
      return !hasWarning && goesOn && !guards.some(({ from, until }) => from <= at && at <= until)
    }).map(nameOf),

  "a lease ends at its maxHold, at its ttl without renewals, and soon after it is broken": (history) =>
    history.holdings.filter((each) => Math.min(each.until, lostAt(each)) > latestEnd(history, each) + tick).map(nameOf),

  "a lease is lost only for a cause": (history) =>
    history.holdings.filter((each) => lostAt(each) < Infinity && !hasCause(history, each))
      .map((each) => `${nameOf(each)}: ${each.loss!.line!.text}`),

  "a lease is in jeopardy only if its renewals fail": ({ faults, lines }) =>
    lines.filter(({ at, process, text }) =>
      text.includes("in jeopardy") && !faults.some((fault) => fault.process === process && fault.at <= at)
    ).map(({ text }) => text),

  "a lock stays closed for restFor after a success": (history) =>
    history.holdings.filter((each) => mustRest(history, each)).flatMap((rested) =>
      history.holdings.slice(history.holdings.indexOf(rested) + 1).filter((next) =>
        next.key === rested.key && next.from < rested.until + rested.call.options.restFor! - tick &&
        !isBroken(history, next, next.from) && lostAt(next) > next.from
      ).map((next) => `${nameOf(next)} follows ${nameOf(rested)}`)
    ),

  "fencing tokens grow, and parts have none": (history) =>
    history.holdings.filter((holding, index) => {
      const { key, lease: { fencingToken }, part } = holding
      if (fencingToken._tag === "None" || part !== whole) return (fencingToken._tag === "None") === (part === whole)
      return !isBroken(history, holding, holding.from) && lostAt(holding) > holding.from &&
        history.holdings.slice(0, index).some(({ lease }) =>
          lease.key === key && lease.fencingToken._tag === "Some" && lease.fencingToken.value >= fencingToken.value
        )
    }).map(nameOf),

  "a lock is handed over only within handOver": ({ holdings }) =>
    holdings.filter((holding) => {
      const first = holdings.find(({ lease }) => lease.ownerId === holding.lease.ownerId)!
      return first !== holding && holding.call.ask.what !== "all" &&
        (holding.call.options.handOver === false || holding.from > first.from + 250)
    }).map(nameOf),

  "callers in one process are served in order": ({ calls }) =>
    calls.filter((call) => call.ask.keys.length === 1 && call.outcome === "granted" && partOf(call) === whole)
      .flatMap((first) => {
        const line = calls.filter(({ ask: { keys }, process }) =>
          process === first.process && keys.length === 1 && keys[0] === first.ask.keys[0]
        )
        // A part that does not wait may ask the backend beside the queue's head, as another process could.
        const isBehind = (at: number) => line.some(({ from, until }) => from < first.from && until > at)
        return line.filter((second) =>
          second.outcome === "granted" && first.from < second.from && second.until < first.until - promptly &&
          (waitOf(second) > 0 || partOf(second) === whole || isBehind(second.from))
        ).map((second) => `${textOf(second)} overtakes ${textOf(first)}`)
      }),

  "a free lock is granted to a caller that waits for it": (history) =>
    history.calls.filter((call) => {
      const claims = claimsBeside(history, call)
      const isFree = (key: string, from: number) => {
        const met = claims.filter((claim) => claim.key === key && overlap(claim, from, from + maxUntilServed))
        // A caller that does not fit holds back later ones that would.
        const isHeldBack = rivalsOf(history, call, key).some((rival) => overlap(rival, from, from + maxUntilServed))
        return met.length === 0 || (!isHeldBack && fit([partOf(call), ...met.map(({ part }) => part)]))
      }
      return [call.from, ...claims.map(({ until }) => until + tick)].some((from) =>
        from >= call.from && from + maxUntilServed < call.until &&
        call.ask.keys[call.ask.what === "any" ? "some" : "every"]((key) => isFree(key, from))
      )
    }).map(textOf),

  "a caller is refused only if another has the lock or asks for it": (history) =>
    history.calls.filter((call) =>
      (call.outcome === "None" || call.outcome === "WaitOver") &&
      !call.ask.keys[call.ask.what === "any" ? "every" : "some"]((key) =>
        [...claimsBeside(history, call).filter((claim) => claim.key === key), ...rivalsOf(history, call, key)]
          .some((other) => overlap(other, call.from - promptly, call.until))
      )
    ).map(textOf),

  "readers are no contention for a reader": (history) =>
    history.calls.filter((call) => {
      if (call.ask.what !== "read" || (call.outcome !== "None" && call.outcome !== "WaitOver")) return false
      const [key] = call.ask.keys as [string]
      const claims = claimsBeside(history, call).filter((claim) => claim.key === key && !isReading(claim.part))
      const rivals = rivalsOf(history, call, key).filter(({ ask }) => ask.what !== "read")
      // The queue's head may be asleep after a refusal.
      return ![...claims, ...rivals].some((other) => overlap(other, call.from - maxUntilServed, call.until))
    }).map(textOf),

  "a caller gets a backend's error only in an outage or from a closed layer, and not before it has retried": (
    history
  ) =>
    history.calls.filter((call) => {
      if (call.outcome !== "LockBackendError" || isClosed(history, call.process, call.until)) return false
      const hasRetried = call.until - call.from >= Math.min(waitOf(call), call.options.ttl) - tick
      return !hasRetried || !(isHampered(history, call) || isBehindHamperedCall(history, call))
    }).map(textOf),

  "a call ends with a lease or one of the errors of a lock": ({ calls, lines }) =>
    calls.filter(({ outcome, process, until }) =>
      outcome === "LockLost"
        ? !lines.some((line) => line.process === process && line.at <= until && line.text.includes("was lost"))
        : !["granted", "None", "interrupted", "WaitOver", "Self", "LockBackendError"].includes(outcome)
    ).map(textOf),

  "a caller waits for its wait, and no longer": (history) =>
    history.calls.filter((call) => {
      const [waited, wait] = [call.until - call.from, waitOf(call)]
      const answering = isHampered(history, call) ? 4 * timeoutOf(call) * call.ask.keys.length : 0
      return (call.outcome === "WaitOver" && waited < wait - tick) || waited > wait + answering + promptly
    }).map(textOf),

  "a waiter leaves within twice the operationTimeout if it is interrupted, or its layer closes": (history) =>
    history.calls.filter((call) => {
      const ends = [history.interruptedAt.get(call.caller), history.closedAt.get(call.process)]
      const from = Math.max(call.from, Math.min(...ends.map((at) => at ?? Infinity)))
      // It releases each key that it has by then.
      const timeouts = 2 * call.ask.keys.length
      return call.until > from + timeouts * timeoutOf(call) + tick
    }).map(textOf),

  "a layer closes as soon as its work has stopped and its locks are released": ({ closedAt, closingTook, faults }) =>
    [...closedAt.keys()].filter((process) => {
      const took = closingTook.get(process) ?? Infinity
      return took > (faults.some((fault) => fault.process === process) ? 60_000 : promptly)
    }).map((process) => `that of process ${process} took ${closingTook.get(process)}`),

  "a caller fails at once with Self if it would wait for itself, and only then": (history) =>
    history.calls.filter((call) => {
      const { ask: { keys, what }, from, outcome, until } = call
      const isStuck = (wanted: ReadonlyArray<string>, counts: Test, frees: Test) =>
        wanted[what === "any" ? "every" : "some"]((key) =>
          waitsForItself(call, (own) => own.key === key && counts(own), (own) => own.key === key && frees(own))
        )
      // The lock of a plain scope around the call may count too.
      const isNested = (key: string) =>
        waitOf(call) === Infinity &&
        call.own.ofFiber.some((own) =>
          own.key === key && own.part === whole && isOpenEnded(own) && outlasts(own, until - tick)
        )
      const isOwn = (key: string) => isNested(key) || isStuck([key], () => true, (own) => outlasts(own, until))
      if (outcome === "Self") return !keys[what === "any" ? "every" : "some"](isOwn)
      // It learns of a later key when it gets there.
      return isStuck(what === "any" ? keys : keys.slice(0, 1), (own) => lostAt(own) > from, () => true) &&
        (call.ask.isPromise ? until > from + holderMayEnd + tick : outcome === "granted" || until > from)
    }).map(textOf),

  "the log warns of a caller that waits for itself, and of no other": (history) => {
    const warnings = history.lines.filter(({ text }) => text.includes("holds a lease itself"))
    const isAbout = ({ process, text }: Line, call: Call) =>
      process === call.process && call.ask.keys.some((key) => text.includes(`"${key}"`))
    const holds = (call: Call, counts: Test) =>
      (call.ask.what === "all" ? call.ask.keys.slice(0, 1) : call.ask.keys).every((key) => {
        const own = call.own.ofFiber.filter((each) => each.key === key && isOpenEnded(each) && counts(each))
        return own.length > 0 && (call.ask.what === "read" || !fit([partOf(call), ...own.map(({ part }) => part)]))
      })
    const unwarned = history.calls.filter((call) => {
      const by = call.from + 10_000 + promptly
      return waitOf(call) === Infinity && call.until > by && holds(call, (own) => outlasts(own, by)) &&
        !isHampered(history, call) && !warnings.some((line) => isAbout(line, call) && line.at <= by)
    })
    const groundless = warnings.filter((line) =>
      !history.calls.some((call) =>
        isAbout(line, call) && waitOf(call) === Infinity && overlap(call, line.at, line.at) &&
        call.own.all.some((own) => isFor(call, own.key) && isOpenEnded(own) && own.until >= line.at)
      )
    )
    return [...unwarned.map(textOf), ...groundless.map(({ text }) => text)]
  },

  "Lock.current gives the lease that the code holds, and Job.assertGuarded wants the lock for itself": (history) =>
    history.observations.filter(({ at, isCurrent, isGuarded, known, process }) => {
      if (isClosed(history, process, at) || known.some((each) => lostAt(each) === at)) return false
      const trusted = known.filter((each) => lostAt(each) > at)
      return isCurrent !== trusted.length > 0 || isGuarded !== trusted.some(({ part }) => part.permits === part.limit)
    }).map(({ at, key }) => `at ${at}, of ${key}`)
}

// -----------------------------------------------------------------------------
// times
// -----------------------------------------------------------------------------

/** Two times that differ by less are the same: the wall clock counts whole milliseconds. */
const tick = 2
/** What a few requests take, and a pause between them. */
const promptly = 600
/** The longest pause of a waiter, a reservation that it may meet, and its attempt. */
const maxUntilServed = 2000 + 5000 + promptly

/** A promise call gives the holder around it this long to end. */
const holderMayEnd = 1000

const waitOf = ({ ask, options }: Call): number => ask.ifAvailable ? 0 : options.wait ?? Infinity
const timeoutOf = ({ options }: Call): number => Math.min(options.ttl / 4, 5000)
const lostAt = ({ loss }: Holding): number => loss?.line?.at ?? Infinity

const overlap = (some: { readonly from: number; readonly until: number }, from: number, until: number): boolean =>
  some.from <= until && some.until >= from

// -----------------------------------------------------------------------------
// faults
// -----------------------------------------------------------------------------

/** The longest ttl of any caller: what one leaves behind, or waits for, may be another's. */
const maxTtl = ({ calls }: History): number => Math.max(...calls.map(({ options }) => options.ttl))

const isOf = (fault: Fault, process: number, key: string): boolean => fault.process === process && fault.key === key
const isDuring = ({ at }: Fault, from: number, until: number): boolean => at >= from && at <= until
const isClosed = ({ closedAt }: History, process: number, at: number): boolean =>
  (closedAt.get(process) ?? Infinity) <= at

/** A request of its process for one of its keys has failed during the call, or still hung when it began. */
const isHampered = (history: History, { ask, from, process, until }: Call): boolean =>
  history.faults.some((fault) =>
    fault.process === process && ask.keys.includes(fault.key) && isDuring(fault, from - maxTtl(history) / 2, until)
  )

/** A call of its process for several keys, one of them its own, has met a fault during the call, and has not ended. */
const isBehindHamperedCall = ({ calls, faults }: History, { ask, from, process, until }: Call): boolean =>
  calls.some((ahead) =>
    ahead.process === process && ahead.ask.what === "all" && ahead.from <= until && ahead.until >= until &&
    ahead.ask.keys.some((key) => ask.keys.includes(key)) &&
    faults.some((fault) => ahead.ask.keys.some((key) => isOf(fault, process, key)) && isDuring(fault, from, until))
  )

/** An operator has freed its lock at once, so another holder may run beside it. */
const isBroken = ({ breaks }: History, { lease }: Holding, at: number): boolean =>
  breaks.some(({ now, ownerId, sentAt }) => now && ownerId === lease.ownerId && sentAt <= at)

// -----------------------------------------------------------------------------
// leases
// -----------------------------------------------------------------------------

const latestEnd = (history: History, { call, from, key, lease }: Holding): number => {
  const { maxHold = Infinity, ttl, renewEvery = ttl / 3 } = call.options
  const closedAt = history.closedAt.get(call.process) ?? Infinity
  const breaks = history.breaks.filter(({ ownerId, sentAt }) => ownerId === lease.ownerId && sentAt > from)
  const brokenAt = Math.min(...breaks.map(({ doneAt }) => doneAt))
  const isAnswered = !history.faults.some((fault) => isOf(fault, call.process, key))
  // Its last renewal before `maxHold` may be left out.
  const noticed = renewEvery !== false && isAnswered ? (maxHold < Infinity ? 2 : 1) * renewEvery + promptly : ttl
  const end = Math.min(from + maxHold, renewEvery === false ? from + ttl : Infinity, closedAt, brokenAt + noticed)
  return Math.max(from, end)
}

const hasCause = (history: History, holding: Holding): boolean => {
  const { call, key, lease, loss } = holding
  const { maxHold = Infinity, ttl, renewEvery = ttl / 3 } = call.options
  const at = lostAt(holding)
  if (loss!.reason === "BackendClosed") return isClosed(history, call.process, at)
  if (loss!.reason !== "Expired") return history.breaks.some(({ ownerId }) => ownerId === lease.ownerId)
  // One of several keys may have been granted long before the last, but `maxHold` counts only from the last.
  const held = at - (call.ask.what === "all" ? call.from : holding.from) + tick
  // Trust ends by the clock that is ahead.
  if (at - holding.from + tick + history.clockStep >= maxHold) return true
  if (renewEvery === false) return held >= ttl / 2
  const faults = history.faults.filter((fault) => isOf(fault, call.process, key) && isDuring(fault, at - ttl, at))
  const timeLost = faults.reduce(
    (sum, { kind }) => sum + { hang: timeoutOf(call), reset: 0, outage: ttl }[kind] + 200,
    0
  )
  return renewEvery + timeLost >= 0.95 * ttl - promptly / 2
}

const mustRest = (history: History, holding: Holding): boolean => {
  const { call: { options: { restFor = 0 }, process }, hasSucceeded, key, loss, until } = holding
  return restFor > 0 && hasSucceeded && loss === undefined && !history.breaks.some((each) => each.key === key) &&
    !history.faults.some((fault) => isOf(fault, process, key) && fault.kind === "outage" && fault.at >= until)
}

// -----------------------------------------------------------------------------
// contention
// -----------------------------------------------------------------------------

/** A time in which a part of a lock may rightly be taken. */
interface Claim {
  readonly key: string
  readonly part: Part
  readonly from: number
  readonly until: number
}

const claimsBeside = (history: History, call: Call): ReadonlyArray<Claim> => {
  const ttl = maxTtl(history)
  const held = history.holdings.filter((each) => each.call !== call).map((holding) => {
    const { call, from, hasWorked, key, part } = holding
    // A plain scope keeps a lost lock until it closes, for at most one more ttl.
    const until = holding.isWatched ? holding.until : Math.min(holding.until, lostAt(holding) + call.options.ttl)
    // With few connections, several keys are released one after the other.
    const isDelayed = call.ask.what === "all" && isHampered(history, { ...call, from: until, until: until + ttl })
    const delay = isDelayed ? 2 * timeoutOf(call) * (call.ask.keys.length - 1) : 0
    return { key, part, from, until: until + delay + (hasWorked ? call.options.restFor ?? 0 : 0) }
  })
  const unseen = history.calls.filter((each) => each !== call).flatMap((each) => {
    const { ask: { keys, what }, from, options: { restFor = 0 }, outcome, scopeClosedAt, until } = each
    // An interruption right after the grant leaves the lease to its scope, as with any resource.
    if (outcome === "interrupted" && scopeClosedAt !== undefined && scopeClosedAt >= until) {
      return keys.map((key) => ({
        key,
        part: partOf(each),
        from: what === "all" ? from : until,
        until: scopeClosedAt + restFor
      }))
    }
    // Even the last key may be held for a moment, until the call finds an earlier one held.
    return what === "all" ? keys.map((key) => ({ key, part: whole, from, until })) : []
  })
  // A release that meets an outage leaves the lock until its ttl is over. A lost reply only costs time.
  const left = history.faults.flatMap(({ at, key, kind, process }) => {
    const lasts = { outage: ttl, hang: Math.min(ttl / 2, 10_000), reset: 0 }[kind]
    // A caller of any of several keys tries no other meanwhile.
    const keys = call.ask.what === "any" && process === call.process && isFor(call, key) ? call.ask.keys : [key]
    return keys.map((key) => ({ key, part: whole, from: at, until: at + lasts + promptly }))
  })
  // A grant that is drained before its caller has received it is free at its expiry.
  const drained = history.breaks.filter(({ now, ownerId, sentAt }) =>
    !now && !history.holdings.some(({ from, lease }) => lease.ownerId === ownerId && from <= sentAt)
  ).map(({ key, sentAt }) => ({ key, part: whole, from: sentAt, until: sentAt + ttl }))
  return [...held, ...unseen, ...left, ...drained]
}

type Test = (own: Holding) => boolean

const isOpenEnded: Test = ({ call: { options } }) => options.renewEvery !== false && !options.maxHold
const outlasts = (own: Holding, time: number): boolean => Math.min(lostAt(own), own.until) > time

/**
 * Parts add up in one scope, but a guard must fit beside them. A lease that ends by itself is worth waiting for. So is
 * one that a worker `frees`, unless the caller is under a guard of the key.
 */
const waitsForItself = (call: Call, counts: Test, frees: Test): boolean => {
  const isLasting: Test = (own) => counts(own) && isOpenEnded(own)
  const { given, guarded, known, ofScope } = call.own
  const isUnderGuard = known.some((own) => isLasting(own) && (own.call.isGuard || guarded.includes(own)))
  if (!isUnderGuard && given.some((own) => frees(own) && isOpenEnded(own))) return false
  const parts = [partOf(call), ...ofScope.filter(isLasting).map(({ part }) => part)]
  const addsUp = (own: Holding) =>
    !call.isGuard && ![partOf(call), own.part].includes(whole) && ofScope.includes(own) && !guarded.includes(own)
  return waitOf(call) === Infinity &&
    (known.some((own) => isLasting(own) && !addsUp(own)) || ((call.isGuard || parts.includes(whole)) && !fit(parts)))
}

const rivalsOf = ({ calls }: History, call: Call, key: string): ReadonlyArray<Call> =>
  calls.filter((each) => each !== call && isFor(each, key))

const isFor = ({ ask }: Call, key: string): boolean => ask.keys.includes(key)

const fit = (parts: ReadonlyArray<Part>): boolean =>
  parts.reduce((sum, { permits }) => sum + permits, 0) <= Math.min(...parts.map(({ limit }) => limit))

const textOf = ({ ask, caller, from, isGuard, outcome, until }: Call): string =>
  `caller ${caller}'s ${callOf(ask, isGuard)} from ${from} until ${until} (${outcome})`

const nameOf = ({ call, from, key, lease }: Holding): string =>
  `caller ${call.caller}'s lease ${lease.ownerId} of ${key} from ${from}`
