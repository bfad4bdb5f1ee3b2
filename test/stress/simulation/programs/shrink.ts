/**
 * Makes a failing program small enough to read.
 */
import type { Caller, LockRequest, Program, Step } from "./program.ts"

/** A program that still `fails`, and of which no single simplification does. */
export const shrink = (program: Program, fails: (program: Program) => boolean): Program => {
  for (const simpler of simplerPrograms(program)) {
    if (fails(simpler)) return shrink(simpler, fails)
  }
  return program
}

export function* simplerPrograms(program: Program): Generator<Program> {
  const { backend, callers, clockStep, connections, defaults, disorder, events, latency } = program
  for (const each of simplerLists(callers, simplerCallers)) yield { ...program, callers: each }
  for (const each of simplerLists(events, () => [])) yield { ...program, events: each }
  if (clockStep > 0) yield { ...program, clockStep: 0 }
  if (disorder > 0) yield { ...program, disorder: 0 }
  if (latency > 0) yield { ...program, latency: 0 }
  if (connections > 0) yield { ...program, connections: 0 }
  if (backend !== "memory") yield { ...program, backend: "memory" }
  if (defaults.handOver !== false) yield { ...program, defaults: { ...defaults, handOver: false } }
}

/** The list without one of its items, or with one of them replaced by what `simpler` gives. */
export function* simplerLists<A>(
  list: ReadonlyArray<A>,
  simpler: (item: A) => Iterable<ReadonlyArray<A>>
): Generator<ReadonlyArray<A>> {
  for (const index of list.keys()) yield list.toSpliced(index, 1)
  for (const [index, item] of list.entries()) {
    for (const items of simpler(item)) yield list.toSpliced(index, 1, ...items)
  }
}

function* simplerCallers(caller: Caller): Generator<ReadonlyArray<Caller>> {
  const { interruptAt, ...uninterrupted } = caller
  for (const body of simplerLists(caller.body, simplerSteps)) yield [{ ...caller, body }]
  if (interruptAt !== undefined) yield [uninterrupted]
  if (caller.startAt > 0) yield [{ ...caller, startAt: 0 }]
  if (caller.process > 0) yield [{ ...caller, process: 0 }]
}

function* simplerSteps(step: Step): Generator<ReadonlyArray<Step>> {
  if ("body" in step) {
    yield step.body
    for (const body of simplerLists(step.body, simplerSteps)) yield [{ ...step, body }]
  }
  if ("ask" in step) { for (const ask of simplerRequests(step.ask)) yield [{ ...step, ask }] }
  if (step._tag === "Work" && step.cleanup > 0) yield [{ ...step, cleanup: 0 }]
}

function* simplerRequests(ask: LockRequest): Generator<LockRequest> {
  const { ifAvailable, isPromise, keys, options, what } = ask
  if (isPromise) yield { ...ask, isPromise: false }
  for (const each of simplerLists(Object.entries(options), () => [])) {
    yield { ...ask, options: Object.fromEntries(each) }
  }
  if (what !== "lock") {
    for (const key of keys) yield { what: "lock", keys: [key], ifAvailable, options, ...isPromise && { isPromise } }
  }
  if (ifAvailable) yield { ...ask, ifAvailable: false }
}
