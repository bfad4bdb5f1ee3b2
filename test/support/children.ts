/**
 * Child processes of a test. Parent and child exchange lines of words that are separated by spaces.
 *
 * A child is killed when the scope that started it closes, whatever it is doing, also while it is stopped. A child ends
 * by itself when its input does, so that it does not outlive a test runner that was killed.
 */
import { type Cause, Effect, Logger, Queue, Stdio, Stream } from "effect"
import { strictEqual } from "node:assert"
import { fileURLToPath } from "node:url"
import { startWorker } from "../../src/cli/drill/workerProcess.ts"

export interface Child {
  readonly pid: number
  readonly say: (line: string) => Effect.Effect<void>
  /** The words of the child's next line. */
  readonly hear: Effect.Effect<ReadonlyArray<string>>
  /** All unread lines, until the child ends. */
  readonly rest: Stream.Stream<string>
  /** The next line, which must begin with this word: the words after it. */
  readonly expect: (word: string) => Effect.Effect<ReadonlyArray<string>>
  readonly signal: (signal: "SIGCONT" | "SIGKILL" | "SIGSTOP" | "SIGTERM") => Effect.Effect<void>
  /** Waits until the process has ended. */
  readonly ended: Effect.Effect<void>
}

/** Only there can a process prove that another is dead. */
export const deathIsProvable = process.platform === "linux"

/** Starts a script, whose URL comes from `import.meta.resolve`. `flags` are Node's own. */
export const start = Effect.fn(function*(
  script: string,
  args: ReadonlyArray<string>,
  flags: ReadonlyArray<string> = []
) {
  const file = fileURLToPath(script)
  const received = yield* Queue.unbounded<string, Cause.Done>()
  const handle = yield* startWorker([process.execPath, "--conditions=effect-lock-source", ...flags, file, ...args], {
    detached: true,
    stderr: "inherit",
    onLine: (line) => Queue.offerUnsafe(received, line)
  })
  yield* Effect.forkScoped(Effect.ensuring(handle.ended, Queue.end(received)))
  const name = `${script} (process ${handle.pid})`
  const inTime = <A, E>(effect: Effect.Effect<A, E>, what: string) =>
    effect.pipe(Effect.timeout("4 minutes"), Effect.catch((cause) => Effect.die(new Error(what, { cause }))))
  const hear = Effect.map(
    inTime(Queue.take(received), `${name} ended, or printed nothing for 4 minutes`),
    (line) => line.split(" ")
  )
  const child: Child = {
    pid: handle.pid,
    say: (line) => Effect.sync(() => handle.send(line)),
    hear,
    rest: Stream.fromQueue(received),
    expect: (word) =>
      Effect.map(hear, ([first, ...rest]) => {
        strictEqual(first, word, `${name} printed: ${[first, ...rest].join(" ")}`)
        return rest
      }),
    signal: (signal) => Effect.sync(() => process.kill(handle.pid, signal)),
    ended: inTime(handle.ended, `${name} did not end within 4 minutes`)
  }
  return child
})

/** Kills children and waits until they are gone. */
export const kill = (children: ReadonlyArray<Child>) =>
  Effect.forEach(children, (child) => Effect.andThen(child.signal("SIGKILL"), child.ended), { discard: true })

/** For a child: runs `work` with an effect that reads the next line of input. The work ends when the input does. */
export const obey = <A, E, R>(work: (next: Effect.Effect<string>) => Effect.Effect<A, E, R>) =>
  Effect.gen(function*() {
    const stdio = yield* Stdio.Stdio
    const orders = yield* Queue.unbounded<string>()
    const input = stdio.stdin.pipe(
      Stream.decodeText,
      Stream.splitLines,
      Stream.runForEach((line) => Queue.offer(orders, line))
    )
    yield* Effect.raceFirst(work(Queue.take(orders)), input)
    // Left open, it would keep the process alive.
    yield* Effect.sync(() => process.stdin.destroy())
  }).pipe(
    // Standard output is for the parent, so logs go to standard error.
    Effect.provideService(Logger.LogToStderr, true)
  )
