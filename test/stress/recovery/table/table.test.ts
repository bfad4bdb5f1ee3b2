/**
 * The rule of docs/operations.md: within a minute after a fault has ended, a process that ran through it can do whatever
 * a new process can. Otherwise it has failed with a documented error.
 */
import { afterAll, assert, describe, it } from "@effect/vitest"
import { Effect, Semaphore } from "effect"
import { sized } from "../../../support/size.ts"
import { backends } from "./backends.ts"
import { type Fault, faults } from "./faults.ts"
import { type Cell, run } from "./run.ts"

/** Each fault at least once, and each kind of backend whose server `test:faults` installs. */
const sample: Readonly<Record<string, ReadonlyArray<string>>> = {
  "redis": ["a source that throws"],
  "redis Cluster": ["silent connections"],
  "redlock": ["a source that throws"],
  "postgres": ["a source that throws"],
  "postgres with LISTEN": ["silent connections"],
  "mariadb": ["a restart"],
  "memcached": ["a wrong certificate", "a rejected login"],
  "etcd": ["a source that throws", "refused writes"],
  "kubernetes": ["reset connections"],
  "gcs": ["a proxy's error page"],
  "dynamodb": ["refused connections"],
  "nats": ["an error page in place of the protocol"]
}

const backendsFor = ({ name, onlyIf = () => true }: Fault) => {
  const whole = backends.filter((backend) => !(name in backend.lacks) && onlyIf(backend))
  return sized({ whole, sample: whole.filter((backend) => sample[backend.name]?.includes(name)) })
}

// Each run has a server and three processes.
const machine = Semaphore.makeUnsafe(4)

const counts = { runs: 0, Worked: 0, Ended: 0, Stuck: 0 }

const isAllowed = ({ outcome, subject }: Cell, { endsStart, endsWaiter }: Fault): boolean => {
  if (outcome._tag !== "Ended") return outcome._tag === "Worked"
  const { failure, where } = outcome
  const kinds = subject === "starting" ? [...endsWaiter, ...endsStart] : endsWaiter
  // A layer that connects while it is built also fails in an outage.
  if (where === "layer") return [...kinds, "Unreachable", "TimedOut"].includes(failure.kind)
  return where === "waiter" && kinds.includes(failure.kind)
}

describe("a process recovers", { concurrent: true }, () => {
  for (const fault of faults) {
    for (const backend of backendsFor(fault)) {
      it.live.skipIf(!backend.isInstalled)(`from ${fault.name} on ${backend.name}`, () =>
        Effect.gen(function*() {
          const cells = yield* machine.withPermit(run(backend, fault))
          counts.runs++
          for (const { outcome } of cells) counts[outcome._tag]++
          const violations = cells.filter((cell) => !isAllowed(cell, fault))
          const lines = violations.map(({ outcome, role, subject }) => `${subject} ${role}: ${JSON.stringify(outcome)}`)
          assert.isEmpty(lines, [...new Set(violations.map(({ history }) => history))].join("\n\n"))
        }))
    }
  }

  afterAll(() => {
    const { Ended, Stuck, Worked, runs } = counts
    process.stdout.write(`${runs} runs: ${Worked} cells worked, ${Ended} ended with an error, ${Stuck} were stuck\n`)
  })
})
