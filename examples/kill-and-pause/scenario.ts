/** Kills one worker, pauses another, and prints what happens. Each step waits for a report, never for a fixed time. */
import * as Data from "effect/Data"
import * as Effect from "effect/Effect"
import * as Runtime from "effect/Runtime"
import * as path from "node:path"
import { styleText } from "node:util"
import { counterServer } from "../../src/cli/drill/counterServer.ts"
import type { Hold } from "../../src/cli/drill/history.ts"
import { temporaryFolder } from "../../src/cli/drill/temporaryFolder.ts"
import { hostTime, until } from "../../src/cli/drill/time.ts"
import { startWorker } from "../../src/cli/drill/workerProcess.ts"
import type { Evidence } from "./verdict.ts"
import type { Setup } from "./worker.ts"

/** The demonstration could not be completed. */
export class Failed extends Data.TaggedError("Failed")<{ readonly message: string }> {
  // main.ts prints it.
  override readonly [Runtime.errorReported] = false
}

export const play = Effect.fn(function*(locked: boolean) {
  const counter = yield* counterServer
  const directory = yield* temporaryFolder("start")
  const kills = new Map<string, number>()
  console.log(
    locked
      ? `Four processes increment one counter under one lock (files in ${directory}).`
      : "Four processes increment one counter without a lock."
  )

  const start = Effect.fn(function*(name: string) {
    const setup: Setup = { name, socket: counter.socket, directory, locked }
    const command = [process.execPath, ...process.execArgv, path.join(import.meta.dirname, "worker.ts")]
    const lines: Array<string> = []
    const onLine = (line: string) => lines.push(line)
    const worker = yield* startWorker([...command, JSON.stringify(setup)], {
      detached: true,
      stderr: "inherit",
      onLine
    })
    print(name, `starts, process ${worker.pid}`)
    return { ...worker, name, lines, increments: () => lines.filter((line) => line === "wrote").length }
  })
  const all = yield* Effect.all([start("ann"), start("bob"), start("cid"), start("dee")])
  const [ann, bob, cid, dee] = all
  type Workers = ReadonlyArray<typeof ann>

  /** Waits until `find` finds something. Fails after a minute, or as soon as a worker crashes. */
  const waitFor = Effect.fn(function*<A>(what: string, find: () => A | false | undefined) {
    const findCrashed = () => all.find(({ exit, name }) => (exit() ?? 0) !== 0 && !kills.has(name))
    let found: A | false | undefined
    yield* until(() => Boolean(found = find()) || findCrashed() !== undefined, 60_000)
    if (found) return found
    const crashed = findCrashed()
    return yield* new Failed({ message: crashed ? `${crashed.name} crashed` : `waited a minute for ${what}` })
  })

  const takeTurns = Effect.fn(function*(workers: Workers, times: number) {
    const counts = workers.map(({ increments, name }) => ({ name, before: increments(), increments }))
    yield* waitFor("increments", () => counts.every(({ before, increments }) => increments() >= before + times))
    const each = counts.map(({ before, increments, name }) => `${name} ${increments() - before}`)
    print("", `increments: ${each.join(", ")}`)
  })

  /** Makes `worker` stay between its read and its write, and waits until the others want the lock. Returns its hold. */
  const linger = Effect.fn(function*({ lines, name, send }: typeof ann, others: Workers) {
    send("linger")
    yield* waitFor(`${name} to read`, () => lines.includes("lingers"))
    const hold = counter.history().holds.findLast(({ worker }) => worker === name)!
    const how = locked ? `holds the lock with token ${short(hold.token)}` : "works without a lock"
    print(name, `${how}: it has read the counter and not written yet`)
    if (locked) yield* waitFor("the others to wait", () => others.every(({ lines }) => lines.at(-1) === "waits"))
    return hold
  })

  /** Sends the signal, and waits until another worker has acquired the lock and written. */
  const replace = Effect.fn(function*(worker: typeof ann, old: Hold, signal: "SIGKILL" | "SIGSTOP", others: Workers) {
    const sentAt = hostTime()
    if (signal === "SIGKILL") kills.set(worker.name, sentAt)
    worker.signal(signal)
    print("main", `${signal} to ${worker.name}${locked ? `; ${others.map(({ name }) => name).join(", ")} wait` : ""}`)
    const next = yield* waitFor(`a takeover from ${worker.name}`, () => {
      const { calls, holds } = counter.history()
      return holds.find(({ grantedAt, id }) =>
        grantedAt > sentAt && calls.some(({ hold, kind }) => hold === id && kind === "write")
      )
    })
    const remainingMillis = old.deadline - next.grantedAt
    const why = remainingMillis <= 0
      ? `${worker.name}'s lease has expired`
      : signal === "SIGKILL"
      ? `${worker.name} is proven dead, ${seconds(remainingMillis)} before its lease would have expired`
      : `but ${worker.name}'s lease had ${seconds(remainingMillis)} left`
    const takeover = `takes over ${seconds(next.grantedAt - sentAt)} later (token ${short(next.token)}): ${why}`
    print(next.worker, locked ? takeover : "continues: no lock excludes it")
  })

  chapter("Four workers compete for the counter")
  yield* takeTurns(all, 4)

  chapter("One is killed between its read and its write")
  const survivors = [ann, cid, dee]
  yield* replace(bob, yield* linger(bob, survivors), "SIGKILL", survivors)

  chapter("One is paused between its read and its write, for longer than its lease lasts")
  const paused = yield* linger(dee, [ann, cid])
  if (locked) {
    const { deadline } = paused
    yield* waitFor("dee to renew", () => paused.deadline > deadline + 100)
    print("dee", `renews its lease: valid for another ${seconds(paused.deadline - hostTime())}`)
  }
  yield* replace(dee, paused, "SIGSTOP", [ann, cid])
  dee.signal("SIGCONT")
  print("main", "SIGCONT to dee: it resumes")
  // With the lock, the loss of its lease ends the lingering.
  if (!locked) dee.send("proceed")
  const late = yield* waitFor(
    "a stale write",
    () => counter.history().calls.find((c) => c.late && c.hold === paused.id)
  )
  if (paused.lost !== undefined) {
    print(
      "dee",
      `is interrupted with LockLost(${paused.lost}): its lease expired ${seconds(late.at - paused.deadline)} ago`
    )
  }
  if (late.accepted) print("counter", `accepts dee's stale write${locked ? "" : ": it has no token to compare"}`)
  else print("counter", `rejects dee's stale write: it has seen a newer token than ${short(late.token)}`)

  chapter("The others continue")
  yield* takeTurns(survivors, 3)
  for (const { send } of survivors) send("finish")
  yield* waitFor("the end", () => survivors.every(({ exit, name }) => exit() === 0 && counter.finished.has(name)))

  chapter("Verdict, computed from what the workers and the counter server recorded")
  const acknowledged = new Map(all.map(({ increments, name }) => [name, increments()]))
  return { ...counter.history({ kills }), acknowledged } satisfies Evidence
})

const seconds = (millis: number): string => `${(millis / 1000).toFixed(2)} s`

/** Tokens are long. Their last digits are enough to tell them apart. */
const short = (token: bigint | undefined): string => token === undefined ? "none" : `…${String(token).slice(-6)}`

const colours: Record<string, Parameters<typeof styleText>[0]> = {
  ann: "green",
  bob: "yellow",
  cid: "blue",
  dee: "magenta"
}

const print = (who: string, text: string) =>
  console.log(`${seconds(performance.now()).padStart(8)}  ${styleText(colours[who] ?? "dim", who.padEnd(8))}  ${text}`)

const chapter = (title: string) => console.log(`\n${styleText("bold", title)}`)
