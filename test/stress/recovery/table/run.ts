/** One run of a fault on a backend. It yields a cell for each role, in a running process and in a starting one. */
import { Effect, Stream } from "effect"
import { mkdtempSync, rmSync, writeFileSync } from "node:fs"
import { tmpdir } from "node:os"
import * as path from "node:path"
import { start } from "../../../support/children.ts"
import { certificate } from "../../../support/servers/certificate.ts"
import { until } from "../../../support/until.ts"
import type { Backend, Setup } from "./backends.ts"
import type { Fault } from "./faults.ts"
import { type Event, type Failure, type Role, roles, type Settings, type Subject } from "./protocol.ts"

export interface Cell {
  readonly subject: Subject
  readonly role: Role
  readonly outcome: Outcome
  /** The process's last events, for a failure's message. */
  readonly history: string
}

export type Outcome =
  | { readonly _tag: "Worked" }
  | { readonly _tag: "Ended"; readonly where: Role | "layer"; readonly failure: Failure }
  | { readonly _tag: "Stuck" }

export const run = Effect.fnUntraced(function*(backend: Backend, fault: Fault) {
  const { ca, setup } = yield* prepare(fault)
  const site = yield* backend.start(setup)
  const source = fault.needs === "source" ? setup.tls?.file : undefined
  const load = (subject: Subject) => loadProcess({ subject, backend: backend.name, url: site.url, ca, source })

  const [running, starting] = yield* Effect.all([load("running"), load("starting")], { concurrency: 2 })
  yield* running.go
  yield* running.until("works before the fault", () => running.unfinished(0).every((role) => role === "waiter"))
  const beganAt = Date.now()

  // The fault lasts until both processes have met it, and the holder has lost its lease or is evidently unaffected.
  yield* Effect.scoped(Effect.gen(function*() {
    yield* fault.apply(site, setup)
    const appliedAt = Date.now()
    yield* starting.go
    for (const { hasFailed, until } of [running, starting]) {
      yield* until("meets the fault", () => hasFailed("caller", appliedAt))
    }
    yield* running.until(
      "loses its lease, or renews it twice",
      () => running.hasFailed("holder", appliedAt) || running.successes("holder", appliedAt) >= 2
    )
  }))
  const endedAt = Date.now()

  // The minute begins when a new process can acquire a lock, so that a slow server or a busy machine does not use it up.
  const control = yield* load("control")
  yield* control.go
  yield* control.until("acquires a lock", () => control.outcomeOf("caller", 0)._tag === "Worked")
  const deadline = Date.now() + 60_000
  const subjects = [running, starting]
  yield* until(
    "the minute is over",
    () => Date.now() > deadline || subjects.every(({ unfinished }) => unfinished(endedAt).length === 0),
    polling
  )
  const cells = subjects.flatMap(({ history, outcomeOf, subject }) =>
    running.ownRoles().map((role): Cell => ({
      subject,
      role,
      outcome: outcomeOf(role, endedAt),
      history: history(beganAt)
    }))
  )
  yield* control.until(
    "does all of its work",
    () => control.ownRoles().every((role) => control.outcomeOf(role, 0)._tag === "Worked")
  )
  return cells
}, Effect.scoped)

const polling = { pause: "200 millis", within: "4 minutes" } as const

const prepare = Effect.fnUntraced(function*({ needs }: Fault) {
  const folder = yield* Effect.acquireRelease(
    Effect.sync(() => mkdtempSync(path.join(tmpdir(), "effect-lock-recovery-"))),
    (folder) => Effect.sync(() => rmSync(folder, { recursive: true, force: true }))
  )
  if (needs === undefined) return { ca: undefined, setup: { folder, tls: undefined } }
  const own = yield* certificate
  // A fault removes `file`, but never `ca`.
  const [ca, file] = [path.join(folder, "ca.pem"), path.join(folder, "source.pem")]
  for (const name of [ca, file]) writeFileSync(name, own.cert)
  const setup: Setup = { folder, tls: { certificate: own, file } }
  return { ca, setup }
})

/** Starts a process, which waits for `go` before it builds its layer. */
const loadProcess = Effect.fnUntraced(function*(settings: Settings) {
  const { subject } = settings
  const child = yield* start(import.meta.resolve("./subject.ts"), [JSON.stringify(settings)])
  const events: Array<Event> = []
  yield* Effect.forkScoped(Stream.runForEach(child.rest, (line) => Effect.sync(() => events.push(JSON.parse(line)))))

  const ownRoles = () => events.find((event) => event._tag === "Playing")?.roles ?? roles

  const endOf = (role: Role) =>
    events.filter((event) => event._tag === "Ended").find((event) => event.role === role || event.role === "layer")

  const successes = (role: Role, since: number) =>
    events.filter((event) => event._tag === "Worked" && event.role === role && event.at >= since).length

  const outcomeOf = (role: Role, since: number): Outcome => {
    const end = endOf(role)
    if (end !== undefined) return { _tag: "Ended", where: end.role, failure: end.failure }
    // The waiter makes one call, which may succeed early if the server has lost the rival's lock.
    return { _tag: successes(role, role === "waiter" ? 0 : since) > 0 ? "Worked" : "Stuck" }
  }

  const history = (since = 0) =>
    events.filter((event) => event.at >= since && event._tag !== "Worked").slice(-12)
      .map(({ at, ...event }) => `${new Date(at).toISOString()} ${JSON.stringify(event)}`).join("\n")

  const untilItHas = (what: string, condition: () => boolean) =>
    until(`the ${subject} process ${what}`, Effect.sync(() => condition() || history()), (all) => all === true, polling)

  yield* untilItHas("is loaded", () => events.length > 0)
  return {
    subject,
    go: child.say("go"),
    until: untilItHas,
    ownRoles,
    outcomeOf,
    successes,
    history,
    unfinished: (since: number) => ownRoles().filter((role) => outcomeOf(role, since)._tag === "Stuck"),
    hasFailed: (role: Role, since: number) =>
      endOf(role) !== undefined ||
      events.some((event) => event._tag === "Failed" && event.role === role && event.at >= since)
  }
})
