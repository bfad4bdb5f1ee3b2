/** Checks seeded histories of `supersede` against its promises. */
import { assert, it } from "@effect/vitest"
import { sized } from "../../../support/size.ts"
import { type Call, type History, historyOf, mixes } from "./history.ts"

const seeds = Array.from({ length: sized({ whole: 500, sample: 60 }) }, (_, seed) => seed)

const isSuperseded = ({ outcome }: Call) => outcome?.includes("Superseded") === true

/** Whether `a` is clearly newer than `b`. Calls of different processes that are close count as simultaneous. */
const orderOf = ({ isRanked, latency, mix }: History) => {
  const delays: Partial<Record<History["mix"], number>> = { lossy: 3500, pause: 8500, outage: 250 + 60 * latency }
  const slack = delays[mix] ?? 30 + 60 * latency
  return (a: Call, b: Call): boolean =>
    isRanked ? a.rank! > b.rank! : a.calledAt! > b.calledAt! + (a.process === b.process ? 0 : slack)
}

function* violationsOf(history: History): Iterable<string> {
  const { calls, faults, isCalm, isRanked, latency, warnings } = history
  yield* faults
  if (isCalm) yield* warnings.filter((line) => !line.includes("still waiting"))

  for (const { index, isInterrupted, isPlain, outcome = "nothing", process, startedAt } of calls) {
    const allowed = [
      "completed",
      ...isPlain ? [] : ["LockLost(Superseded)"],
      ...isPlain || startedAt !== undefined ? [] : ["LockContended(Superseded)"],
      ...isInterrupted ? ["interrupted"] : []
    ]
    if (!process.dead && !allowed.includes(outcome)) yield `#${index} ends with ${outcome}`
  }

  const isNewer = orderOf(history)
  const rivals = calls.filter(({ calledAt, isPlain }) => !isPlain && calledAt !== undefined)
  for (const call of rivals.filter(isSuperseded)) {
    if (rivals.every((other) => other === call || isNewer(call, other))) yield `an older call stopped #${call.index}`
  }

  const survives = ({ isInterrupted, process }: Call) => !process.dead && !isInterrupted
  const newest = rivals.filter((call) => !rivals.some((other) => isNewer(other, call)))
  const ran = rivals.filter(({ startedAt }) => startedAt !== undefined).sort((a, b) => a.startedAt! - b.startedAt!)
  if (rivals.length > 0 && (isRanked ? newest : rivals).every(survives)) {
    const last = ran.at(-1)
    if (last?.outcome !== "completed") yield `the last to run, #${last?.index}, ends with ${last?.outcome}`
    else if (!newest.includes(last)) yield `#${last.index} runs last, but is not the newest`
  }

  for (const old of isCalm ? ran : []) {
    const later = rivals.filter(({ isInterrupted, ticketAt = -1 }) => ticketAt > old.ticketAt! && !isInterrupted)
    const overrun = (old.stoppedAt ?? old.endedAt!) - Math.min(...later.map(({ ticketAt }) => ticketAt!))
    // A poll can fall between the removal of one ticket and the next, so allow two.
    if (overrun > 2 * 250 + 12 * latency + 5) yield `#${old.index} ran for another ${overrun.toFixed()} ms`
  }
}

it.each(mixes)("the newest call runs last, and nothing overlaps or stays held: %s", { timeout: 3_600_000 }, (mix) => {
  let superseded = 0
  for (const seed of seeds) {
    const history = historyOf(mix, seed)
    assert.deepStrictEqual([...new Set(violationsOf(history))], [], `seed ${seed}`)
    superseded += history.calls.filter(isSuperseded).length
  }
  assert.isAbove(superseded, seeds.length)
})
