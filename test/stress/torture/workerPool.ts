/** The workers of a run, by number: processes that are killed, paused and started again. */
import { Effect, type Scope } from "effect"
import { existsSync } from "node:fs"
import { tmpdir } from "node:os"
import * as path from "node:path"
import { hostTime } from "../../../src/cli/drill/time.ts"
import { spawnWorker, type WorkerProcess } from "../../../src/cli/drill/workerProcess.ts"
import type { Order as TortureOrder } from "./messages.ts"

/** Milliseconds that every wait allows on top: a busy machine is slow to start processes and to reconnect them. */
export const slack = 120_000

export interface WorkerPool<Order = TortureOrder> {
  /** The name of the worker's current process. Each start has a new one. */
  readonly nameOf: (worker: number) => string
  /** How many processes were started. */
  readonly started: () => number
  readonly start: (worker: number) => void
  /** Sends SIGKILL and waits for the end. */
  readonly kill: (worker: number) => Effect.Effect<void>
  /** Sends SIGTERM and waits for the end. */
  readonly terminate: (worker: number) => Effect.Effect<void>
  readonly pause: (worker: number) => void
  readonly resume: (worker: number) => void
  readonly send: (worker: number, order: Order) => void
  readonly hasEnded: (worker: number) => boolean
  readonly kills: ReadonlyMap<string, number>
  /** Standard error output and unexpected exits. */
  readonly complaints: () => ReadonlyArray<string>
}

interface Started {
  readonly worker: number
  readonly name: string
  readonly process: WorkerProcess
  readonly expectedExits: Set<ReturnType<WorkerProcess["exit"]>>
  stderr: string
}

// With this, not even a paused worker outlives a test runner that was killed.
const dieWithParent = existsSync("/usr/bin/setpriv") ? ["/usr/bin/setpriv", "--pdeathsig", "KILL"] : []
const env = { PATH: process.env["PATH"], NODE_COMPILE_CACHE: path.join(tmpdir(), "effect-lock-compile-cache") }

/** Workers that run `module` with their setup as its argument. `onLine` gets all output of a worker before it has ended. */
export const workerPool = <Order extends { readonly tag: string } = TortureOrder>(
  module: (worker: number) => string,
  setupOf: (worker: number, name: string) => object,
  onLine: (line: string, name: string) => void
): Effect.Effect<WorkerPool<Order>, never, Scope.Scope> =>
  Effect.gen(function*() {
    const all: Array<Started> = []
    const kills = new Map<string, number>()
    const current = (worker: number) => all.findLast((one) => one.worker === worker)!
    const hasEnded = (worker: number) => current(worker).process.exit() !== undefined
    yield* Effect.addFinalizer(() => Effect.forEach(all, (one) => one.process.kill, { concurrency: "unbounded" }))

    const start = (worker: number) => {
      const starts = all.filter((one) => one.worker === worker).length
      // A kill and a termination that overlap both restart the worker.
      if (starts > 0 && !hasEnded(worker)) return
      const name = `worker ${worker}.${starts + 1}`
      const node = [...dieWithParent, process.execPath, "--conditions=effect-lock-source"]
      const child = spawnWorker([...node, module(worker), JSON.stringify(setupOf(worker, name))], {
        env,
        onLine: (line) => onLine(line, name),
        stderr: (text) => one.stderr = (one.stderr + text).slice(0, 4000)
      })
      const one: Started = { worker, name, process: child, expectedExits: new Set([undefined]), stderr: "" }
      all.push(one)
    }

    const end = (signal: "SIGKILL" | "SIGTERM", code: number) => (worker: number) =>
      Effect.suspend(() => {
        if (hasEnded(worker)) return Effect.void
        const { expectedExits, name, process } = current(worker)
        expectedExits.add(signal).add(code)
        if (signal === "SIGKILL") kills.set(name, hostTime())
        process.signal(signal)
        return process.ended
      })

    return {
      nameOf: (worker) => current(worker).name,
      started: () => all.length,
      start,
      kill: end("SIGKILL", 0),
      // 130 is the exit code of an interrupted program.
      terminate: end("SIGTERM", 130),
      pause: (worker) => current(worker).process.signal("SIGSTOP"),
      resume: (worker) => current(worker).process.signal("SIGCONT"),
      send: (worker, order) => {
        if (order.tag === "finish") current(worker).expectedExits.add(0)
        current(worker).process.send(JSON.stringify(order))
      },
      hasEnded,
      kills,
      complaints: () =>
        all.flatMap(({ expectedExits, name, process: { exit }, stderr }) => [
          ...(stderr === "" ? [] : [`${name} wrote to standard error: ${stderr.trim()}`]),
          ...(expectedExits.has(exit()) ? [] : [`${name} ended unexpectedly, with ${exit()}`])
        ])
    }
  })
