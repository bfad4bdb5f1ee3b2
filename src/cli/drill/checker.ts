/**
 * Checks the recorded history of a drill against these safety rules. A call is a read or write of a shared counter. A
 * holder "trusts" its lease while it assumes that the lease is valid.
 *
 * - `growingTokens`: the fencing tokens of accepted calls never fall, and no two holds share a token.
 * - `exclusiveTrust`: once a larger token was accepted, no call arrives from an older holder that still trusts its
 *   lease. On a backend without tokens, no call arrives while its sender and another holder both trust their leases.
 * - `noLostUpdates`: each counter equals the number of accepted writes.
 * - `linearizable`: the acquisitions and releases could be those of one mutex.
 * - `jobCooldowns`: a job that succeeded while its lease was trusted does not start again during its cooldown.
 *
 * A holder trusts its lease until the lease's deadline. That trust ends earlier if the holder reports the hold's end,
 * is killed or has its clock changed, or if the backend is made to lose its data.
 */
import { type Call, endOf, type Faults, type History, type Hold } from "./history.ts"
import { firstImpossible, type Operation } from "./linearizable.ts"

export type Rule = "growingTokens" | "exclusiveTrust" | "noLostUpdates" | "linearizable" | "jobCooldowns"

export interface Violation {
  readonly rule: Rule
  readonly what: string
}

type Check = (history: History) => ReadonlyArray<string>

const growingTokens: Check = ({ calls }) => {
  const highest = new Map<string, Call>()
  const holdOf = new Map<string, string>()
  const violations: Array<string> = []
  for (const call of calls) {
    const { accepted, token, hold, key } = call
    if (token === undefined) continue
    const name = `${key} ${token}`
    const other = holdOf.get(name)
    if (other !== undefined && other !== hold) {
      violations.push(`token ${token} of ${key} was given to two holds, ${other} and ${hold}`)
    }
    holdOf.set(name, hold)
    if (!accepted) continue
    const before = highest.get(key)?.token
    if (before !== undefined && token < before) {
      violations.push(`a ${call.kind} of ${hold} with token ${token} of ${key} was accepted after one with ${before}`)
    } else highest.set(key, call)
  }
  return violations
}

const exclusiveTrust: Check = (history) => {
  const end = trustEnds(history)
  const holds = new Map(history.holds.map((hold) => [hold.id, hold]))
  const highest = new Map<string, Call>()
  const trusted = new Map<string, { readonly call: Call; readonly until: number }>()
  const violations: Array<string> = []
  for (const call of history.calls) {
    const { accepted, token, hold, key, receivedAt } = call
    const until = end(call, holds.get(hold))
    const inTrust = receivedAt < until
    const higher = token === undefined ? undefined : highest.get(key)
    if (inTrust && higher?.token !== undefined && higher.token > token!) {
      violations.push(
        `${show(call, until)}, ${millis(receivedAt - higher.receivedAt)} after the larger token ${higher.token} of `
          + `${higher.hold} was accepted`
      )
    }
    if (token !== undefined && accepted && (higher?.token === undefined || token > higher.token)) {
      highest.set(key, call)
    }
    if (token === undefined && inTrust) {
      const other = trusted.get(key)
      if (other !== undefined && other.call.hold !== hold && receivedAt < other.until) {
        violations.push(`${show(call, until)}, while ${show(other.call, other.until)}`)
      }
      trusted.set(key, { call, until })
    }
  }
  return violations
}

const noLostUpdates: Check = ({ counters }) =>
  [...counters].flatMap(([key, { value, written }]) =>
    value === written ? [] : [`${key} is ${value} after ${written} accepted writes`]
  )

const linearizable: Check = (history) => {
  const end = trustEnds(history)
  const violations: Array<string> = []
  for (const [key, holds] of Map.groupBy(history.holds, ({ key }) => key)) {
    const operations = holds.flatMap((hold): ReadonlyArray<Operation> => [
      { kind: "acquire", hold: hold.id, invoked: hold.askedAt, returned: hold.grantedAt, token: hold.token },
      {
        kind: "end",
        hold: hold.id,
        invoked: Math.max(end({ ...hold, at: hold.grantedAt }, hold), hold.askedAt),
        returned: hold.endedAt === undefined ? Infinity : hold.returnedAt ?? Infinity
      }
    ])
    const stuck = firstImpossible(operations)
    if (stuck === undefined) continue
    const near = operations.filter(({ invoked, returned }) =>
      invoked < stuck.returned + 1 && returned > stuck.invoked - 1
    )
    violations.push(
      `${key}: no order explains the ${stuck.kind} of ${stuck.hold}; around it: ${
        near.slice(-12).map(showOperation).join("; ")
      }`
    )
  }
  return violations
}

const jobCooldowns: Check = ({ holds }) =>
  [...Map.groupBy(holds, ({ key }) => key)].flatMap(([key, runs]) =>
    runs.flatMap(({ askedAt, deadline, grantedAt, id, cooldown = 0, returnedAt = Infinity }) =>
      runs.flatMap((next) =>
        returnedAt <= deadline && next.grantedAt > grantedAt && next.grantedAt < askedAt + cooldown
          ? [`${next.id} began ${key} ${millis(next.grantedAt - grantedAt)} after ${id}, which succeeded`]
          : []
      )
    )
  )

/** For each rule, the function that lists its violations in a history. */
export const rules: Readonly<Record<Rule, Check>> = {
  growingTokens,
  exclusiveTrust,
  noLostUpdates,
  linearizable,
  jobCooldowns
}

/** Checks a history against the rules that apply to its backend. */
export const checkHistory = (history: History, enabledRules: ReadonlyArray<Rule>): ReadonlyArray<Violation> =>
  Object.entries(rules).flatMap(([rule, find]) =>
    enabledRules.includes(rule as Rule) ? find(history).map((what): Violation => ({ rule: rule as Rule, what })) : []
  )

/** Two holds that overlap: the lock was granted to `later` while `earlier` still considered its own lease valid. */
export type Overlap = readonly [earlier: Hold, later: Hold]

/**
 * Finds the cases in which a worker got the lock while another still held it. All `holds` must be for one key. Injected
 * faults are ignored, so a killed worker counts as a holder until its lease's deadline.
 */
export const overlapsOf = (holds: ReadonlyArray<Hold>): ReadonlyArray<Overlap> => {
  const found: Array<Overlap> = []
  let last: Hold | undefined
  for (const hold of holds.toSorted((a, b) => a.grantedAt - b.grantedAt)) {
    if (last !== undefined && endOf(last) > hold.grantedAt && endOf(hold) > hold.grantedAt) found.push([last, hold])
    if (last === undefined || endOf(hold) > endOf(last)) last = hold
  }
  return found
}

export const showOverlap = ([earlier, later]: Overlap): string =>
  `${later.id} was granted the lock, with token ${later.token}, while ${earlier.id} with token ${earlier.token} `
  + `trusted it for ${millis(endOf(earlier) - later.grantedAt)} more`

/** A worker's report, made at the time `at`, that it considers its lease valid until `deadline`. */
interface TrustReport {
  readonly worker: string
  readonly at: number
  readonly deadline: number
}

/**
 * Returns a function that computes when a worker stopped counting as a holder. That is its lease's deadline, unless it
 * finished earlier or an injected fault ended the lease.
 */
const trustEnds = ({ dataLosses, kills, clockChanges }: Faults) => {
  const changesOf = Map.groupBy(clockChanges, ({ worker }) => worker)
  return ({ at, deadline, worker }: TrustReport, hold: Hold | undefined): number =>
    Math.min(
      deadline,
      kills.get(worker) ?? Infinity,
      hold?.endedAt ?? Infinity,
      ...(changesOf.get(worker) ?? []).flatMap((change) => change.at >= at ? [change.at] : []),
      ...dataLosses.filter((loss) => hold === undefined || loss >= hold.askedAt)
    )
}

const millis = (time: number): string => `${time.toFixed(1)} ms`

const show = ({ token, hold, key, kind, receivedAt }: Call, until: number): string =>
  `${hold}${token === undefined ? "" : ` with token ${token}`} trusts its lease of ${key} for ${
    millis(until - receivedAt)
  } more when its ${kind} arrives at ${millis(receivedAt)}`

const showOperation = ({ token, hold, invoked, kind, returned }: Operation): string =>
  `${kind} ${hold}${token === undefined ? "" : ` token ${token}`} ${millis(invoked)} to ${millis(returned)}`
