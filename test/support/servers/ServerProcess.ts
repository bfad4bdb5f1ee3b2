/**
 * A real server that a test starts on a free loopback port, and stops by pid.
 *
 * The server dies with the process that started it, however that ends, and leaves no files.
 *
 * The program comes from the PATH, unless an environment variable names another one:
 * `EFFECT_LOCK_REDIS_SERVER=/opt/valkey/bin/valkey-server`, and likewise `EFFECT_LOCK_MEMCACHED` and
 * `EFFECT_LOCK_ETCD`.
 */
import { Deferred, Effect, Exit, type Scope, Semaphore } from "effect"
import { type ChildProcess, spawn } from "node:child_process"
import { createSocket } from "node:dgram"
import { existsSync, mkdtempSync } from "node:fs"
import { rm } from "node:fs/promises"
import { createServer } from "node:net"
import { tmpdir } from "node:os"
import * as path from "node:path"
import { inRealTime, until } from "../until.ts"
import { lowestOwnPort } from "./lowestOwnPort.ts"

export interface ServerOptions {
  readonly name: string
  /** The program and its arguments, given a port and a new directory. */
  readonly command: (
    at: { readonly port: number; readonly directory: string }
  ) => readonly [string, ...ReadonlyArray<string>]
  readonly env?: Readonly<Record<string, string>>
  /** Whether the server answers. It is polled until it does. */
  readonly answers: (port: number) => Effect.Effect<boolean>
  /** Instead of SIGTERM and SIGKILL, for a server to which they mean something else. */
  readonly endedBy?: { readonly stop: NodeJS.Signals; readonly kill: NodeJS.Signals }
}

export interface ServerProcess {
  readonly port: number
  /** The server's data. It survives restarts, and is removed when the scope closes. */
  readonly directory: string
  readonly pid: () => number
  readonly signal: (signal: NodeJS.Signals) => Effect.Effect<void>
  /** Sends SIGKILL, or `endedBy.kill`, and waits for the exit. */
  readonly kill: Effect.Effect<void>
  /** Sends SIGTERM, or `endedBy.stop`, and waits for the exit. */
  readonly stop: Effect.Effect<void>
  /** Starts the server on the same port with the same data, unless it is running. */
  readonly start: Effect.Effect<void>
}

// Debian keeps servers in the `sbin` beside a `bin`, and its users have none on their PATH.
const besides = (folder: string) => [folder, path.join(folder, "../sbin")]
const folders = (process.env["PATH"] ?? "").split(path.delimiter).flatMap(besides)

// Where the set-up puts those that Debian does not have.
const own = (name: string) =>
  [".servers/bin", `.stores/${name}/bin`, ".bin"].map((bin) =>
    path.join(import.meta.dirname, "../../../node_modules", bin, name)
  )

/** The program to start where `name` is needed. */
export const programOf = (name: string): string => {
  const named = process.env[`EFFECT_LOCK_${name.toUpperCase().replaceAll("-", "_")}`]
  if (named !== undefined) return named
  return own(name).find((candidate) => existsSync(candidate)) ?? name
}

/** Where that program is; empty if the machine has none. */
export const pathOf = (name: string): string =>
  folders.map((folder) => path.resolve(folder, programOf(name))).find((candidate) => existsSync(candidate)) ?? ""

/** Whether the machine has a program: suites that need it are skipped by name where it is missing. */
export const isInstalled = (name: string): boolean => pathOf(name) !== ""

/**
 * A loopback port that is free now. It is below the ephemeral ports, so that another test's connection can't take it
 * before the server does.
 *
 * No other test gets the port until the scope closes. Otherwise the clients of a killed server could reach that test's.
 *
 * A process never gets one of its last 10,000 ports again. `released/worker.ts` caches a backend for each URL across
 * tests, so a new server on a reused port would look to that backend like the old server, restored from a backup.
 */
export const freePort: Effect.Effect<number, never, Scope.Scope> = Effect.gen(function*() {
  while (true) {
    const port = lowestOwnPort + Math.floor(Math.random() * 22_000)
    if (port === blockedByFetch || recentPorts.has(port)) continue
    if (!(yield* reserve(port)) || !(yield* isFree(port))) continue
    recentPorts.add(port)
    // Forget the oldest port, so that a long stress run does not use up the range.
    if (recentPorts.size > 10_000) recentPorts.delete(recentPorts.values().next().value!)
    return port
  }
})

// The Fetch standard lists this as a bad port, so `fetch` refuses to connect to it.
const blockedByFetch = 10_080

const recentPorts = new Set<number>()

// Binds the UDP port of the same number. Tests in other processes see that, and it leaves the TCP port to the server.
const reserve = (port: number): Effect.Effect<boolean, never, Scope.Scope> =>
  Effect.flatMap(
    Effect.acquireRelease(
      Effect.sync(() => createSocket("udp4").unref()),
      (socket) => Effect.callback<void>((resume) => void socket.close(() => resume(Effect.void)))
    ),
    (socket) =>
      Effect.callback((resume) => {
        socket.once("error", () => resume(Effect.succeed(false)))
        socket.bind(port, "127.0.0.1", () => resume(Effect.succeed(true)))
      })
  )

const isFree = (port: number): Effect.Effect<boolean> =>
  Effect.callback((resume) => {
    const server = createServer()
    server.once("error", () => resume(Effect.succeed(false)))
    server.listen(port, "127.0.0.1", () => server.close(() => resume(Effect.succeed(true))))
  })

/**
 * Starts a server and waits until it answers, in real time also under the test clock. Tries again if another program
 * takes the port first.
 */
export const serverProcess = (options: ServerOptions): Effect.Effect<ServerProcess, never, Scope.Scope> =>
  Effect.gen(function*() {
    const directory = yield* Effect.acquireRelease(
      Effect.sync(() => mkdtempSync(path.join(tmpdir(), `effect-lock-${options.name}-`))),
      // Removing a database's files can take seconds. `rmSync` would make the requests of concurrent tests time out.
      (folder) => Effect.promise(() => rm(folder, { recursive: true, force: true }))
    )
    const running: Running = { child: undefined, output: "" }
    const { kill, stop } = options.endedBy ?? { stop: "SIGTERM", kill: "SIGKILL" }
    yield* Effect.addFinalizer(() => end(running, kill))
    // A server that did not answer in time may still run, and would keep the next one from its data.
    const launch = (port: number) =>
      Effect.onError(inRealTime(begin(running, options, port, directory)), () => end(running, kill))
    // Faults of several kinds overlap: a kill in the middle of a start, or two starts, would end a server for good.
    const turns = yield* Semaphore.make(1)
    for (let tries = 1;; tries++) {
      const port = yield* freePort
      const exit = yield* Effect.exit(launch(port))
      if (Exit.isFailure(exit)) {
        if (tries < 5) continue
        return yield* Effect.failCause(exit.cause)
      }
      const server: ServerProcess = {
        port,
        directory,
        pid: () => running.child?.pid ?? 0,
        signal: (signal) => Effect.sync(() => void running.child?.kill(signal)),
        kill: turns.withPermit(end(running, kill)),
        stop: turns.withPermit(end(running, stop)),
        start: turns.withPermit(Effect.suspend(() => isAlive(running) ? Effect.void : launch(port)))
      }
      return server
    }
  })

interface Running {
  child: ChildProcess | undefined
  output: string
}

const isAlive = ({ child }: Running): boolean =>
  child !== undefined && child.pid !== undefined && child.exitCode === null && child.signalCode === null

const setpriv = "/usr/bin/setpriv"

const begin = (running: Running, options: ServerOptions, port: number, directory: string): Effect.Effect<void> =>
  Effect.gen(function*() {
    const [name, ...args] = options.command({ port, directory })
    const program = programOf(name)
    running.output = ""
    // Not even a test runner that was killed leaves a server behind.
    const at = { cwd: directory, env: { ...process.env, ...options.env, PATH: folders.join(path.delimiter) } }
    const child = existsSync(setpriv)
      ? spawn(setpriv, ["--pdeathsig", "KILL", program, ...args], at)
      : spawn(program, args, at)
    running.child = child
    const keep = (text: Buffer) => {
      running.output = (running.output + String(text)).slice(-4000)
    }
    child.stdout.on("data", keep)
    child.stderr.on("data", keep)
    child.once("error", (error) => keep(Buffer.from(error.message)))
    const hasEnded = () => child.exitCode !== null || child.signalCode !== null
    const state = Effect.map(options.answers(port), (answers) => ({ answers, output: running.output }))
    yield* until(`${options.name} answers on ${port}`, state, ({ answers }) => answers || hasEnded(), {
      pause: "20 millis",
      within: "400 seconds"
    })
    // The answer may come from another test's server, while ours is about to find the port taken.
    yield* Effect.sleep("30 millis")
    if (hasEnded()) {
      return yield* Effect.die(new Error(`${options.name} ended: ${running.output}`))
    }
  })

const end = (running: Running, signal: NodeJS.Signals): Effect.Effect<void> =>
  Effect.gen(function*() {
    const { child } = running
    if (child === undefined || !isAlive(running)) return
    const ended = yield* Deferred.make<void>()
    child.once("exit", () => Deferred.doneUnsafe(ended, Effect.void))
    child.kill(signal)
    // A stopped process handles no signal but SIGKILL.
    if (signal !== "SIGKILL") child.kill("SIGCONT")
    yield* Deferred.await(ended)
  })
