/**
 * Checks a history in which several may hold parts of one lock. Pure.
 *
 * Each size of part has a separate counter. The rules of the drill check the holders of a whole lock, and three more
 * rules check parts:
 *
 * - P1: the trusted permits never exceed the smallest limit of their holders. A whole lock counts as one of one.
 * - P2: processes that live on and hold nothing keep no permit (`parts.ts`).
 * - P3: the permits of killed holders are back after their ttl (`parts.ts`).
 */
import * as Checker from "../../../src/cli/drill/checker.ts"
import type { History, Hold } from "../../../src/cli/drill/history.ts"
import { inWords, isReading, type Part, whole } from "../../../src/internal/common/contract/parts.ts"
import type { AftermathRule } from "./aftermath.ts"

export type Rule = Checker.Rule | AftermathRule | "P1" | "P2" | "P3"

export interface Violation {
  readonly rule: Rule
  readonly what: string
}

/** The name of a part's counter. */
export const nameOf = (key: string, { limit, permits }: Part): string => `${key}: ${permits} of ${limit}`

const parse = (name: string): { readonly key: string; readonly part: Part } => {
  const [, key, permits, limit] = /^(.*): (\d+) of (\d+)$/.exec(name) ?? []
  return key === undefined
    ? { key: name, part: whole }
    : { key, part: { permits: Number(permits), limit: Number(limit) } }
}

/** From when until when a holder trusted what it had. */
export interface Span {
  readonly hold: Hold
  readonly key: string
  readonly part: Part
  readonly from: number
  readonly to: number
}

/** A hold ends early if its holder reported the end, was killed, or had its clock set. */
export const spansOf = ({ calls, holds, kills, clockChanges }: History): ReadonlyArray<Span> => {
  const claimsOf = Map.groupBy(calls, ({ hold }) => hold)
  const changesOf = Map.groupBy(clockChanges, ({ worker }) => worker)
  return holds.flatMap((hold) => {
    const { deadline, endedAt = Infinity, grantedAt: from, id, worker } = hold
    const claimed = (claimsOf.get(id) ?? [{ at: from, deadline }]).reduce((latest, { at, deadline }) => {
      const change = changesOf.get(worker)?.find((change) => change.at >= at)
      // A call without trust has its own moment as its deadline.
      return deadline > at ? Math.max(latest, Math.min(deadline, change?.at ?? Infinity)) : latest
    }, from)
    const to = Math.min(claimed, endedAt, kills.get(worker) ?? Infinity)
    return to > from ? [{ hold, ...parse(hold.key), from, to }] : []
  })
}

/** The holders of one lock at the moment at which the last of them got it. */
interface HolderGroup {
  readonly spans: ReadonlyArray<Span>
  readonly permits: number
  readonly minLimit: number
}

const holderGroupsOf = (history: History): ReadonlyArray<HolderGroup> =>
  [...Map.groupBy(spansOf(history), ({ key }) => key).values()].flatMap((ofKey) => {
    let spans: ReadonlyArray<Span> = []
    return ofKey.sort((a, b) => a.from - b.from).map((next) => {
      spans = [...spans.filter(({ to }) => to > next.from), next]
      const permits = spans.reduce((sum, { part }) => sum + part.permits, 0)
      return { spans, permits, minLimit: Math.min(...spans.map(({ part }) => part.limit)) }
    })
  })

const show = ({ from, hold, part, to }: Span): string =>
  `${hold.id} trusts ${part === whole ? "all" : inWords(part)} from ${from.toFixed(1)} to ${to.toFixed(1)} ms`

const tooMany = (history: History): ReadonlyArray<Violation> =>
  holderGroupsOf(history).filter(({ minLimit, permits }) => permits > minLimit).map(({ minLimit, permits, spans }) => ({
    rule: "P1",
    what: `${permits} of ${minLimit} at once: ${spans.map(show).join("; ")}`
  }))

/** What is wrong with a history, by these rules. */
export const checkHistory = (history: History, by: ReadonlyArray<Rule>): ReadonlyArray<Violation> => {
  const isWhole = (name: string) => parse(name).part === whole
  const ofWholes: History = {
    ...history,
    calls: history.calls.filter(({ key }) => isWhole(key)),
    holds: history.holds.filter(({ key }) => isWhole(key)),
    counters: new Map([...history.counters].filter(([key]) => isWhole(key)))
  }
  const plain = by.filter((rule): rule is Checker.Rule => rule in Checker.rules)
  return [...Checker.checkHistory(ofWholes, plain), ...(by.includes("P1") ? tooMany(history) : [])]
}

/** How much a run has put the limit to the test. */
export interface Usage {
  /** How many holds of each kind were trusted. */
  readonly holds: ReadonlyMap<string, number>
  /** The peak number of holders at one moment. */
  readonly maxHolders: number
  /** How often a holder joined others and took the last permit. */
  readonly full: number
}

export const usageOf = (history: History): Usage => {
  const groups = holderGroupsOf(history)
  const kinds = Map.groupBy(
    spansOf(history),
    ({ part }) => part === whole ? "of all" : isReading(part) ? "of readers" : "of permits"
  )
  return {
    holds: new Map([...kinds].map(([kind, spans]) => [kind, spans.length])),
    maxHolders: groups.reduce((maxHolders, { spans }) => Math.max(maxHolders, spans.length), 0),
    full: groups.filter(({ minLimit, permits, spans }) => spans.length > 1 && permits === minLimit).length
  }
}
