/**
 * Judges a history by what docs/job.md promises. It knows the true time, and nothing of the record.
 */
import { catchUp, type History, interval, type Run, second, skew } from "./history.ts"

export interface Violation {
  readonly oracle: string
  readonly detail: string
}

/** A tick that is owed begins within this time: a ttl, a check, and the difference of two clocks. */
const grace = 120 * second
/** The time between two checks of a machine: a quarter of the default `atLeastFor`. */
const longestPause = interval / 8
const maxStarts = 3

/** Reports the latest tick if it is owed and no machine has started it. */
export const leftAlone = (history: History): Violation | undefined => {
  const { machines, mix, outageUntil, runs, tornWrites, world: { now } } = history
  const tick = Math.floor(now / interval)
  const due = tick * interval
  if (tick === 0 || isSettled(history, tick) || isOverrun(history, tick)) return undefined
  // A run of a frozen machine ends only when that wakes.
  if (runs.some(({ end, machine }) => end === undefined && machine.awakeSince < Infinity)) return undefined
  const idleSince = Math.max(due, outageUntil, ...runs.map(({ end, machine }) => end?.at ?? machine.hits.at(-1) ?? 0))
  const isNextNear = now > due + interval - skew - 15 * second
  if (now - idleSince < grace || isNextNear) return undefined

  const hasRecord = machines.some((each) => !each.isOld && each.lastRecordWrite > 0 && each.startedAt < due - skew)
    && tornWrites.every((at) => at < due - interval - skew)
  const mayCatchUp = mix.catchesUp === true && hasRecord && now - due < catchUp - skew
    && history.awakeFor(grace).some(({ isOld }) => !isOld)
  // Timers stop while a machine sleeps. So a machine that has just woken may check too late, and then it warns.
  const hasJustWoken = history.alarms.some(({ machine, ...alarm }) =>
    alarm.tick === tick && machine.wasFrozen && machine.awakeSince > idleSince - longestPause
    && machine.awakeSince < idleSince + longestPause
  )
  return mayCatchUp || (mix.isCovered && !hasJustWoken)
    ? { oracle: "no tick is lost", detail: `tick ${tick}, at ${now}` }
    : undefined
}

/** What is wrong with the whole history. */
export const judge = (history: History): ReadonlyArray<Violation> => {
  const ticks = [...new Set(history.runs.map(({ tick }) => tick))]
  return Object.entries(rules).flatMap(([oracle, rule]) =>
    ticks.flatMap((tick) => {
      const detail = rule(history, tick)
      return detail === undefined ? [] : [{ oracle, detail: `tick ${tick}: ${detail}` }]
    })
  )
}

const rules: Record<string, (history: History, tick: number) => string | undefined> = {
  "a finished tick does not begin again": (history, tick) => {
    const first = finishedAndRecorded(history, tick)
    if (first?.machine.isOld && isUnrecordedByReleased(history, first)) return undefined
    return first && history.runsOf(tick).find((run) => run !== first && run.begunAt >= first.end!.at)?.machine.name
  },
  "a tick ends three machines at most": (history, tick) => {
    // The released version counts no starts but its own.
    const crashes = history.runsOf(tick).filter(({ end, machine }) => end?.how === "crashed" && !machine.isOld)
    return crashes.length > maxStarts && tornSince(history, tick) === 0 ? `${crashes.length} machines` : undefined
  },
  "a tick is given up only after three crashes or lost locks": (history, tick) => {
    const alarm = history.alarms.find((each) => each.tick === tick && each.isGivenUp)
    return alarm !== undefined && brokenStarts(history, tick) < maxStarts ? alarm.line : undefined
  },
  "no alarm for a tick that finishes": (history, tick) => {
    const first = finishedAndRecorded(history, tick)
    if (!history.mix.isCovered || first === undefined || isOverrun(history, tick)) return undefined
    // Then a later machine can't know that the tick finished, so its alarm is correct.
    if (first.machine.isOld && !first.isSeen) return undefined
    const alarm = history.alarms.find(({ machine, ...each }) =>
      each.tick === tick && !machine.wasFrozen && !machine.isOld
    )
    return alarm && `${alarm.machine.name}: ${alarm.line}`
  }
}

/** The first run that finished, unless its machine was hit before it could record that. */
const finishedAndRecorded = (history: History, tick: number): Run | undefined => {
  const run = history.runsOf(tick).find(({ end }) => end?.how === "finished")
  const at = run?.end?.at ?? 0
  const isUnrecorded = run?.machine.hits.some((hit) => hit >= at && hit < at + second) === true
    || history.outages.some(({ from, until }) => from < at + second && at < until)
  return isUnrecorded ? undefined : run
}

/**
 * The released version records nothing. So its tick can be caught up, and just before the next tick its cooldown is too
 * short for a standby to see: that opens 5 seconds early, and a standby checks every 20.
 */
const isUnrecordedByReleased = ({ mix }: History, { end, isSeen, machine }: Run): boolean =>
  (mix.catchesUp === true && !isSeen) || (end!.at + machine.ahead) % interval > interval - 25 * second

const isSettled = (history: History, tick: number): boolean =>
  history.runsOf(tick).some(({ end }) => end?.how === "finished")
  || history.alarms.some((alarm) => alarm.tick === tick && alarm.isGivenUp)

/** The run of an earlier tick has reached into this one, by some machine's clock. */
const isOverrun = ({ runs }: History, tick: number): boolean =>
  runs.some((run) => run.tick < tick && (run.end?.at ?? Infinity) > tick * interval - skew - second)

/** A machine that is hit while it records its start has used that start. */
const brokenStarts = (history: History, tick: number): number =>
  tornSince(history, tick) +
  history.runsOf(tick).filter(({ begunAt, end, machine }) =>
    machine.hits.some((at) => at >= begunAt && at <= (end?.at ?? Infinity) + second)
  ).length

const tornSince = ({ tornWrites }: History, tick: number): number =>
  tornWrites.filter((at) => at > tick * interval - skew).length
