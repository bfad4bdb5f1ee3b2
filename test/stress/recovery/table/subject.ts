/**
 * A process that plays every role on one backend, and reports what each achieves: `subject.ts SETTINGS`. It builds its
 * layer when it reads a line, so that the test can start it in the middle of a fault.
 */
import * as NodeRuntime from "@effect/platform-node/NodeRuntime"
import * as NodeServices from "@effect/platform-node/NodeServices"
import { Cause, Duration, Effect, Layer, Logger, Option, Redacted, Schedule } from "effect"
import { Job, Leader, Lock, LockBackend, LockBackendError } from "effect-lock"
import * as FromUrl from "effect-lock/fromUrl"
import { readFileSync } from "node:fs"
import { setDefaultCACertificates } from "node:tls"
import { operationsWith } from "../../../support/backends/operations.ts"
import { obey } from "../../../support/children.ts"
import { withWatchedLock } from "../../../support/watchedLock.ts"
import { type Event, type Failure, type Role, roles, type Settings, type Subject } from "./protocol.ts"
import { layerWithSource } from "./sources.ts"

const { backend, ca, source, subject, url }: Settings = JSON.parse(process.argv[2]!)
if (ca !== undefined) setDefaultCACertificates([readFileSync(ca, "utf8")])

const locks = source === undefined ? FromUrl.layer(Redacted.make(url)) : layerWithSource(backend, url, source)

// A shorter ttl would also shorten the timeouts of requests, which a busy machine then exceeds.
const ttl = "15 seconds"

type Untimed<E> = E extends unknown ? Omit<E, "at"> : never

const print = (event: Untimed<Event>) => void process.stdout.write(`${JSON.stringify({ ...event, at: Date.now() })}\n`)

const keyOf = (role: Role, of: Subject = subject) => `${of}/${role}`

const worked = (role: Role) => Effect.sync(() => print({ _tag: "Worked", role }))

const failureOf = (cause: Cause.Cause<unknown>): Failure => {
  const error = Option.getOrUndefined(Cause.findErrorOption(cause))
  const kind = error instanceof LockBackendError ? error.reason._tag : Object(error)._tag ?? "Defect"
  return { kind, message: String(Cause.squash(cause)) }
}

/** Repeats `call` whatever its typed error, as a server does with its requests. */
const repeated = <A, E, R>(role: Role, call: Effect.Effect<A, E, R>) =>
  call.pipe(
    Effect.catch((error) => Effect.sync(() => print({ _tag: "Failed", role, failure: failureOf(Cause.fail(error)) }))),
    Effect.repeat(Schedule.spaced("1 second"))
  )

const ended = (role: Role | "layer") =>
  Effect.catchCause((cause) => Effect.sync(() => print({ _tag: "Ended", role, failure: failureOf(cause) })))

const holdAndWatchRenewals = Effect.gen(function*() {
  const lease = yield* withWatchedLock(keyOf("holder"), { ttl })
  for (let before = yield* lease.remaining;;) {
    yield* Effect.sleep("500 millis")
    const remaining = yield* lease.remaining
    if (Duration.isGreaterThan(remaining, before)) yield* worked("holder")
    before = remaining
  }
})

// Without `catchUp`, a busy machine could be too late for every tick.
const jobOptions = { ttl, atMostFor: "1 minute", catchUp: "1 minute" } as const

const plays: Readonly<Record<Role, Effect.Effect<unknown, unknown, LockBackend>>> = {
  caller: repeated("caller", Lock.guard(worked("caller"), keyOf("caller"), { ttl, wait: 0 })),
  // A single call, which a passing fault must not end.
  waiter: Lock.guard(worked("waiter"), keyOf("waiter"), { ttl, outageBudget: "1 hour" }),
  holder: repeated("holder", Lock.scoped(holdAndWatchRenewals)),
  job: Layer.launch(Job.layer(worked("job"), keyOf("job"), Job.every("3 seconds"), jobOptions)),
  leader: Layer.launch(
    Leader.layer(keyOf("leader"), () => Effect.repeat(worked("leader"), Schedule.spaced("1 second")), { ttl })
  )
}

const waitersKeys = [keyOf("waiter", "running"), keyOf("waiter", "starting")]

/** Runs `change` on each waiter's key, through a backend of its own. */
const asRival = (change: (key: string) => Effect.Effect<unknown, unknown, LockBackend>) =>
  Effect.forEach(waitersKeys, change).pipe(
    Effect.provide(locks, { local: true }),
    Effect.tapError((error) => Effect.log("the rival failed:", error)),
    // The server may have been restarted a moment ago.
    Effect.retry({ schedule: Schedule.spaced("1 second"), times: 100 })
  )

/** The rival sends no renewals, so its locks last through the fault without depending on it. */
const blockWaiters = asRival((key) =>
  LockBackend.use((own) => operationsWith({ ttl: "4 minutes", budget: "1 minute", key })(own).tryAcquire("rival"))
)

const freeWaiters = asRival((key) => Lock.break(key, "rival", { now: true }))

const play = Effect.gen(function*() {
  const { closes } = (yield* LockBackend).capabilities
  const own = roles.filter((role) => role !== "job" || closes)
  print({ _tag: "Playing", roles: own })
  yield* Effect.forEach(own, (role) => plays[role].pipe(ended(role)), { concurrency: "unbounded" })
})

const logger = Logger.make(({ cause, message }) =>
  print({ _tag: "Logged", text: [message, ...cause.reasons.length > 0 ? [Cause.squash(cause)] : []].flat().join(" ") })
)

obey(Effect.fnUntraced(function*(next) {
  print({ _tag: "Loaded" })
  yield* next
  if (subject === "running") yield* blockWaiters
  if (subject === "control") yield* freeWaiters
  yield* play.pipe(Effect.provide(locks), ended("layer"))
})).pipe(Effect.provide(Layer.merge(NodeServices.layer, Logger.layer([logger]))), NodeRuntime.runMain)
