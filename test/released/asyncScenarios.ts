/** Scenarios of a deployment, in which the async code of two versions uses one handle, leader or job. */
import { Effect, Fiber } from "effect"
import type { Version } from "../support/released/versions.ts"
import type { Commands } from "../support/released/workerProtocol.ts"
import { until } from "../support/until.ts"
import { longEnough, type Scenario, tokensGrow } from "./scenarios.ts"

/** A handle excludes the other version, which sees its holder, and gets a larger token after the release. */
export const handles: Scenario = ({ url }, one, other) =>
  Effect.gen(function*() {
    const at = { url, key: `handle of ${one.name}` }
    const complaints: Array<string> = []
    const first = yield* one.send("acquireAsync", at)
    if (yield* other.send("tryAsync", at)) complaints.push(`${other.name} takes the lock of a handle of ${one.name}`)
    const shown = yield* other.send("inspectAsync", at)
    if (`${shown}` !== first.ownerId) complaints.push(`${other.name} does not show the handle of ${one.name}`)
    yield* one.send("releaseAsync", at)
    const second = yield* other.send("acquireAsync", at)
    yield* other.send("releaseAsync", at)
    return [...complaints, ...tokensGrow(one, first, other, second)]
  })

/** The other version leads only after the first has stopped, and with a larger token. */
export const leaders: Scenario = ({ url }, one, other) =>
  Effect.gen(function*() {
    const at = { url, key: `led by ${one.name}` }
    yield* one.send("leadAsync", at)
    const first = yield* one.send("begunAsync", at)
    yield* other.send("leadAsync", at)
    const next = yield* Effect.forkScoped(other.send("begunAsync", at))
    const isShared = (yield* other.send("tryAsync", at)) || next.pollUnsafe() !== undefined
    yield* one.send("endAsync", { ...at, how: "stop" })
    const second = yield* Fiber.join(next)
    yield* other.send("endAsync", { ...at, how: "stop" })
    return isShared ? [`${other.name} leads beside ${one.name}`] : tokensGrow(one, first, other, second)
  })

/** The other version restarts a run that the first has stopped, and the first then reads that the run has succeeded. */
export const jobs: Scenario = ({ url }, one, other) =>
  Effect.gen(function*() {
    const at = yield* beginRun(one, url, `async job of ${one.name}`)
    yield* other.send("scheduleAsync", at)
    const next = yield* Effect.forkScoped(other.send("begunAsync", at))
    const { running } = yield* other.send("jobStatusAsync", at)
    if (running === null || next.pollUnsafe() !== undefined) return [`${other.name} overlooks the run of ${one.name}`]
    yield* one.send("endAsync", { ...at, how: "stop" })
    const { kind } = yield* Fiber.join(next)
    yield* other.send("endAsync", { ...at, how: "finish" })
    const { lastTick } = yield* statusAfterRun(one, at)
    yield* other.send("endAsync", { ...at, how: "stop" })
    const seen = `${kind}, ${lastTick?.state}, ${lastTick?.due}`
    const wanted = `restart, succeeded, ${new Date(at.due).toISOString()}`
    return seen === wanted
      ? []
      : [`the run that ${other.name} took over from ${one.name} is "${seen}", not "${wanted}"`]
  })

// -----------------------------------------------------------------------------
// internal
// -----------------------------------------------------------------------------

/** Lets a version begin a run. A job has no ticks from before its first start, so a late version gets a later tick. */
const beginRun = (version: Version, url: string, name: string, lead = 1000): Effect.Effect<Commands["scheduleAsync"]> =>
  Effect.gen(function*() {
    const at = { url, key: `${name} ${lead}`, due: 1000 * Math.ceil(((yield* Effect.sync(Date.now)) + lead) / 1000) }
    yield* version.send("scheduleAsync", at)
    if ((yield* Effect.sync(Date.now)) < at.due) return yield* Effect.as(version.send("begunAsync", at), at)
    yield* version.send("endAsync", { ...at, how: "stop" })
    return yield* beginRun(version, url, name, 2 * lead)
  })

const statusAfterRun = ({ send }: Version, at: Commands["jobStatusAsync"]) =>
  until(
    "the run has succeeded",
    send("jobStatusAsync", at),
    ({ lastTick, running }) => running === null && lastTick?.state === "succeeded",
    { pause: "100 millis", within: longEnough }
  )
