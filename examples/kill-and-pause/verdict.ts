/** Checks each guarantee against the record. Pure, and the same with and without the lock. */
import * as Checker from "../../src/cli/drill/checker.ts"
import { endOf, type History } from "../../src/cli/drill/history.ts"

export interface Evidence extends History {
  /** For each worker, how many of its writes it saw accepted. */
  readonly acknowledged: ReadonlyMap<string, number>
}

export interface Finding {
  readonly guarantee: string
  readonly found: string
  /** The violations. Empty if the guarantee held. */
  readonly broken: ReadonlyArray<string>
}

export const check = (evidence: Evidence): ReadonlyArray<Finding> => {
  const { acknowledged, calls, counters, kills } = evidence
  // A killed holder reports no end. Its hold ends just before the signal, the last moment it is known to have lived.
  const holds = evidence.holds
    .map((hold) => ({ ...hold, endedAt: hold.endedAt ?? kills.get(hold.worker) ?? Infinity }))
    .sort((a, b) => a.grantedAt - b.grantedAt)
  const writes = calls.filter(({ accepted, kind }) => accepted && kind === "write")
  const writesOf = (name: string) => writes.filter(({ worker }) => worker === name).length
  const value = counters.get("counter")?.value ?? 0
  const overlaps = Checker.overlapsOf(holds)
  const tokens = holds.flatMap(({ token }) => token ?? [])
  const late = calls.filter(({ late }) => late)
  const rejected = late.filter(({ accepted }) => !accepted).length
  const killed = holds.filter(({ endedAt, worker }) => endedAt === kills.get(worker)).map((hold) => ({
    name: hold.worker,
    next: holds.find(({ grantedAt, worker }) => grantedAt >= endOf(hold) && worker !== hold.worker && writesOf(worker))
  }))
  const paused = holds.filter(({ id }) => late.some(({ hold }) => hold === id))

  return [
    finding(
      "no increment is lost",
      `${[...acknowledged.values()].reduce((sum, n) => sum + n, 0)} acknowledged, ${writes.length} accepted, `
        + `the counter shows ${value}`,
      writes.length === 0 && "nothing was written",
      value < writes.length && `${writes.length - value} of ${writes.length} increments were lost`,
      value > writes.length && `the counter shows ${value - writes.length} increments that nobody made`,
      ...[...acknowledged].map(([name, n]) =>
        n !== writesOf(name) && `${name} counted ${n} increments, but the server accepted ${writesOf(name)}`
      )
    ),
    finding(
      "mutual exclusion",
      `${holds.length} holds, ${overlaps.length} overlaps`,
      overlaps.length > 0 && `${overlaps.length} overlaps of two holders`
    ),
    finding(
      "fencing tokens increase",
      tokens.length === 0 ? "no tokens" : `${tokens.length} grants, tokens ${tokens[0]} to ${tokens.at(-1)}`,
      tokens.length < holds.length && `${holds.length - tokens.length} of ${holds.length} holds had no fencing token`,
      ...tokens.slice(1).map((token, i) =>
        token <= tokens[i]! && `fencing token ${token} was granted after ${tokens[i]}`
      )
    ),
    finding(
      "stale writes are rejected",
      `${late.length} attempted, ${rejected} rejected`,
      late.length === 0 && "no stale write was attempted",
      rejected < late.length && `${late.length - rejected} of ${late.length} stale writes were accepted`,
      // Whatever the workers say, an accepted call with an older token was late.
      ...Checker.checkHistory(evidence, ["growingTokens"]).map(({ what }) => what)
    ),
    finding(
      "a killed holder is replaced",
      killed.map(({ name, next }) => `${name} killed, followed by ${next?.worker ?? "nobody"}`).join("; ") || "no kill",
      killed.length === 0 && "nobody was killed while holding the lock",
      ...killed.map(({ name, next }) => next === undefined && `nobody took over from ${name}`)
    ),
    finding(
      "a paused holder is notified",
      paused.map(({ lost, worker }) => `${worker}: ${lost ? `LockLost(${lost})` : "not notified"}`).join(", ") ||
        "no pause",
      ...paused.map(({ lost, worker }) => !lost && `${worker} was paused and not notified that its lease had expired`)
    )
  ]
}

const finding = (guarantee: string, found: string, ...broken: ReadonlyArray<string | false>): Finding => ({
  guarantee,
  found,
  broken: broken.filter((what) => what !== false)
})

/** The findings as a table, with a summary line. */
export const format = (findings: ReadonlyArray<Finding>): string => {
  const width = Math.max(...findings.map(({ guarantee }) => guarantee.length))
  const broken = findings.flatMap((finding) => finding.broken)
  return [
    ...findings.map(({ broken, found, guarantee }) =>
      `  ${broken.length === 0 ? "ok    " : "BROKEN"}  ${guarantee.padEnd(width)}  ${found}`
    ),
    "",
    broken.length === 0 ? "all guarantees held" : `BROKEN: ${broken.join("; ")}`
  ].join("\n")
}
