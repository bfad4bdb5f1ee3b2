/**
 * The operations of one backend that wait to change the parts of one record.
 *
 * All holders of parts write the same record, so concurrent operations would make each other's writes fail. Instead,
 * the first operation in the queue writes for all of them. The queue only saves requests: every write is still
 * conditional.
 */
import * as Deferred from "effect/Deferred"
import * as Effect from "effect/Effect"
import * as Observations from "../support/observations.ts"
import type { Stored } from "./store.ts"

/** An operation in the queue. */
export interface Waiting {
  /** Completed when it has its answer, or has become the first. */
  readonly woken: Deferred.Deferred<void>
}

/** The queue of one record, and what this backend knows about that record. */
export interface WriteQueue<Operation extends Waiting> {
  readonly operations: Set<Operation>
  /** The marks of the record's parts. */
  readonly observations: Observations.Observations
  /** Grows whenever the first operation makes progress. */
  steps: number
  /** The version that this backend wrote last. */
  written: string | undefined
  /** That record, if it is probably still current. It saves a read, and the store refuses a wrong guess. */
  guess: Stored | undefined
  /** How many writes have ended with further operations waiting. */
  busyWrites: number
}

/** An empty queue. */
export const make = <Operation extends Waiting>(): WriteQueue<Operation> => ({
  operations: new Set(),
  observations: Observations.make(),
  steps: 0,
  written: undefined,
  guess: undefined,
  busyWrites: 0
})

/** Adds an operation at the end of the queue. */
export const join = <Operation extends Waiting>(queue: WriteQueue<Operation>, operation: Operation): void => {
  queue.operations.add(operation)
  wake(firstOf(queue))
}

/** Removes an operation from the queue. */
export const leave = <Operation extends Waiting>(
  queue: WriteQueue<Operation>,
  operation: Operation | undefined
): void => {
  if (operation === firstOf(queue)) queue.steps++
  if (operation !== undefined) queue.operations.delete(operation)
  wake(firstOf(queue))
}

/** Ends an operation's wait. */
export const wake = (operation: Waiting | undefined): void => {
  if (operation !== undefined) Deferred.doneUnsafe(operation.woken, Effect.void)
}

/**
 * Waits until the operation is woken. A first operation that makes no progress for `timeout` milliseconds is removed
 * from the queue and continues alone: its request may hang for longer than the others' leases last.
 */
export const awaitTurn = <Operation extends Waiting>(
  queue: WriteQueue<Operation>,
  operation: Operation,
  timeout: number
): Effect.Effect<void> =>
  Effect.gen(function*() {
    while (!Deferred.isDoneUnsafe(operation.woken)) {
      const { steps } = queue
      yield* Effect.timeoutOption(Deferred.await(operation.woken), timeout)
      if (!Deferred.isDoneUnsafe(operation.woken) && queue.steps === steps) leave(queue, firstOf(queue))
    }
  })

// -----------------------------------------------------------------------------
// internal
// -----------------------------------------------------------------------------

const firstOf = <Operation extends Waiting>({ operations }: WriteQueue<Operation>): Operation | undefined =>
  operations.values().next().value
