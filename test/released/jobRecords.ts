/**
 * A job's record in each state, and its lock during a cooldown. A part of `records.ts`.
 *
 * Both are closed locks, whose key and owner id say everything. So states are made and checked in memory, in virtual
 * time. Each server only has to keep one record.
 */
import { Effect } from "effect"
import type { Version } from "../support/released/versions.ts"
import type { Closed, Commands } from "../support/released/workerProtocol.ts"
import { schedule } from "./scenarios.ts"

/** The locks that an hourly job has left, by the name of its state. */
export type JobStates = Readonly<Record<string, ReadonlyArray<Closed>>>

/** Lets a version bring a job into each state. Its tick is at minute 0. */
export const captureJobStates = ({ send }: Version): Effect.Effect<JobStates> =>
  Effect.gen(function*() {
    const left = (found: ReadonlyArray<Closed>, from: number, more?: Machine) =>
      Effect.map(send("machine", { found, from, until: from + 2, catchUp: true, ...more }), ({ left }) => left)
    const record = (...args: Parameters<typeof left>) => Effect.map(left(...args), (all) => all.filter(isRecord))
    const hangs = { work: "hangs" } as const

    const since = yield* record([], -30)
    const soft = yield* left([], -1)
    const done = soft.filter(isRecord)
    const open = yield* record(since, 10, hangs)
    const second = yield* record(open, 12, hangs)
    const third = yield* record(second, 14, hangs)
    const success = yield* record([], -61)
    const paused = yield* left([], -1, { finally: "pause" })
    return {
      paused,
      resumed: yield* left(paused, 5, { finally: "resume" }),
      stopping: yield* left([], -1, { ...hangs, finally: "stop without draining" }),
      stopped: yield* record([], -1, { ...hangs, finally: "stop" }),
      "stopped after the next tick": yield* record([], -1, { ...hangs, until: 71, finally: "stop" }),
      since,
      "open, after a success": yield* record(success, 10, hangs),
      "failed, after a success": yield* record(success, -1, { work: "fails" }),
      open,
      "open, second start": second,
      "open, third start": third,
      gaveup: yield* record(third, 16),
      done,
      "done after the next tick": yield* record([], -1, { work: "overruns", until: 71 }),
      failed: yield* record([], -1, { work: "fails" }),
      once: yield* record([], -1, { ...hangs, ifCrashed: "skip" }),
      over: yield* record(soft.filter((lock) => !isRecord(lock)), -1, { catchUp: false }),
      again: yield* record(done, 5, { rerun: true, until: 5 }),
      "soft cooldown": soft,
      "firm cooldown": yield* left([], -1, { atLeastFor: "30 minutes" })
    }
  })

/** Starts machines of a version on the locks that another has left, and returns what went wrong. */
export const complaintsAboutJobStates = ({ send }: Version, states: JobStates): Effect.Effect<ReadonlyArray<string>> =>
  Effect.map(
    Effect.forEach(
      Object.entries(states),
      ([state, found]) =>
        Effect.forEach(
          meanings[state]!,
          ([from, wanted, more]) =>
            Effect.map(send("machine", { found, from, until: from + 2, catchUp: true, ...more }), ({ runs }) => {
              const machine = `a machine that starts at minute ${from}${more ? ` with ${JSON.stringify(more)}` : ""}`
              return `${runs}` === `${wanted}`
                ? []
                : [`job, ${state}: ${machine} runs the ticks [${runs}], not [${wanted}]`]
            })
        )
    ),
    (complaints) => complaints.flat(2)
  )

/** Lets a version read the last success of each state, and again after a failed run. Returns what went wrong. */
export const complaintsAboutSuccesses = ({ send }: Version, states: JobStates): Effect.Effect<ReadonlyArray<string>> =>
  Effect.gen(function*() {
    const complaints: Array<string> = []
    for (const [state, wanted] of Object.entries(lastSuccesses)) {
      for (const until of [59, 61]) {
        const { lastSuccess } = yield* send("machine", { found: states[state]!, from: 59, until, ...failing })
        if (lastSuccess === wanted) continue
        complaints.push(`job, ${state}: at minute ${until} the last success is ${lastSuccess}, not ${wanted}`)
      }
    }
    return complaints
  })

/** Lets a version list the job in the states that a version with `Job.pause` has left. Returns what went wrong. */
export const complaintsAboutHealth = ({ send }: Version, states: JobStates): Effect.Effect<ReadonlyArray<string>> =>
  Effect.gen(function*() {
    const complaints: Array<string> = []
    for (const [state, wanted] of Object.entries(healths)) {
      const { listed } = yield* send("machine", { found: states[state]!, from: 20, until: 20, catchUp: false })
      if (listed !== `hourly ${wanted}`) {
        complaints.push(`job, ${state}: it is listed as ${listed}, not hourly ${wanted}`)
      }
    }
    return complaints
  })

/** Lets a version's operator act on the states that another's has left. Returns what went wrong. */
export const complaintsAboutOperators = ({ send }: Version, states: JobStates): Effect.Effect<ReadonlyArray<string>> =>
  Effect.gen(function*() {
    const complaints: Array<string> = []
    const onlyOperator = { from: 20, until: 20, closedFor: 0.5, catchUp: false }
    for (const [state, call, wanted] of operatorAnswers) {
      const { answer } = yield* send("machine", { ...onlyOperator, found: states[state]!, finally: call })
      if (answer !== wanted) complaints.push(`job, ${state}: a ${call} is answered with ${answer}, not ${wanted}`)
    }
    return complaints
  })

/** Lets a version finish a tick on a server and pause the job. Returns the job's key. */
export const capturePause = (version: Version, url: string): Effect.Effect<string> =>
  Effect.gen(function*() {
    const key = yield* captureJob(version, url, "paused job")
    const said = yield* version.send("pause", { url, key })
    return said === "NoJob" ? yield* Effect.die(new Error(`${url}: the job to pause is not found`)) : key
  })

/** Lets a version find and end the pause that `capturePause` has left, and returns what went wrong. */
export const complaintsAboutPause = (
  { send }: Version,
  url: string,
  key: string
): Effect.Effect<ReadonlyArray<string>> =>
  Effect.map(
    Effect.forEach(["pause", "resume", "resume"] as const, (call) => send(call, { url, key })),
    (said) =>
      `${said}` === "AlreadyPaused,Resumed,NotPaused"
        ? []
        : [`paused job: a pause and two resumes are answered with ${said}`]
  )

/** A job whose record carries an earlier run's success. `at` is in milliseconds since 1970. */
export interface Success {
  readonly key: string
  readonly at: number
}

/** Lets a version finish a tick on a server, and replace its record. That is the longest owner id that a job stores. */
export const captureSuccess = (version: Version, url: string): Effect.Effect<Success> =>
  Effect.gen(function*() {
    const key = yield* captureJob(version, url, "job with a success")
    yield* version.send("rerun", { url, key })
    const at = yield* version.send("lastSuccess", { url, key })
    return at === undefined ? yield* Effect.die(new Error(`${url}: the job has no last success`)) : { key, at }
  })

/** Lets a version read the record that `captureSuccess` has left, and returns what went wrong. */
export const complaintsAboutSuccess = (
  { send }: Version,
  url: string,
  { at, key }: Success
): Effect.Effect<ReadonlyArray<string>> =>
  Effect.map(
    send("lastSuccess", { url, key }),
    (found) => found === at ? [] : [`job: the last success is ${found}, not ${at}`]
  )

/** Lets a version finish a tick on a server, and returns the job's key. */
export const captureJob = (version: Version, url: string, name = "job"): Effect.Effect<string> =>
  Effect.gen(function*() {
    const key = yield* schedule(url, name, [version])
    const outcome = yield* version.send("outcome", { url, key })
    yield* version.send("end", { url, key, how: "finish" })
    return outcome === "runs" ? key : yield* Effect.die(new Error(`${url}: the job skips its tick`))
  })

/** Lets a version find and replace the record that `captureJob` has left, and returns what went wrong. */
export const complaintsAboutJob = ({ send }: Version, url: string, key: string): Effect.Effect<ReadonlyArray<string>> =>
  Effect.map(
    send("rerun", { url, key }),
    (said) => said === "Requested" ? [] : [`job: the wish to run a finished tick again is answered with ${said}`]
  )

// -----------------------------------------------------------------------------
// internal
// -----------------------------------------------------------------------------

type Machine = Partial<Commands["machine"]>

/** When a machine starts, the ticks that it runs in the next two minutes, and how it differs from one with `catchUp`. */
type Meaning = ReadonlyArray<readonly [from: number, runs: ReadonlyArray<number>, more?: Machine]>

const isRecord = ({ key }: Closed): boolean => key !== "hourly"

const failing = { catchUp: false, work: "fails" } as const

/** The minute of the last success, by state. */
const lastSuccesses: Readonly<Record<string, number | undefined>> = {
  done: 0,
  again: 0,
  "open, after a success": -60,
  "failed, after a success": -60,
  failed: undefined
}

const healths: Readonly<Record<string, string>> = { done: "ok", paused: "paused", stopped: "failed" }

const operatorAnswers = [
  ["paused", "pause", "AlreadyPaused"],
  ["paused", "resume", "Resumed"],
  ["resumed", "resume", "NotPaused"],
  ["stopping", "stop", "Stopping"],
  ["stopped", "stop", "NotRunning"]
] as const

// Without a record a machine catches up nothing. So each state has a tick that must run.
const isOver: Meaning = [[20, []], [65, [60]], [20, [0], { rerun: true }]]
// It was written at minute 10. Without `catchUp`, only a fresh record is evidence.
const isOpen: Meaning = [[20, [0]], [12, [0], { catchUp: false }], [25, [], { catchUp: false }]]

const meanings: Readonly<Record<string, Meaning>> = {
  since: [[-20, []], [5, [0]]],
  open: isOpen,
  "open, after a success": isOpen,
  "open, second start": [[20, [0]]],
  "open, third start": isOver,
  gaveup: isOver,
  done: isOver,
  "done after the next tick": [[75, []], [125, [120]]],
  failed: isOver,
  "failed, after a success": isOver,
  once: isOver,
  over: isOver,
  resumed: isOver,
  stopping: [[20, [], { closedFor: 0.5 }], [59, []], [59, [60], { closedFor: 0.5 }]],
  stopped: isOver,
  "stopped after the next tick": [[75, []], [125, [120]]],
  // Not even a rerun ends a pause. In the last case, it ends just before the tick.
  paused: [[59, []], [65, []], [20, [], { rerun: true }], [59, [60], { closedFor: 0.9 }]],
  again: [[20, [0], { catchUp: false }]],
  // The cooldown is still there at the next tick. A machine does not even await the end of one that was asked for.
  "soft cooldown": [[59, [60]]],
  "firm cooldown": [[59, []], [59, [], { closedFor: 1.1 }]]
}
