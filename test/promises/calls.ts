/** Steps that the tests of `effect-lock/promises` share. */
import { assert } from "@effect/vitest"
import { isLockError, type Locks, type Logger, type Options } from "effect-lock/promises"

/** What a promise rejects with. */
export const failure = (promise: Promise<unknown>): Promise<unknown> =>
  promise.then(() => assert.fail("it resolved"), (error: unknown) => error)

/** Work that must not run. */
export const never = (): never => assert.fail("the work ran")

export const isFree = async (locks: Locks, key = "k", options: Options = {}): Promise<boolean> =>
  (await locks.withLockIfAvailable(key, options, () => {})).acquired

/** Holds a lock until the function that it gives is called. */
export const hold = (locks: Locks, key: string | Array<string>, options: Options = {}) =>
  new Promise<() => Promise<void>>((resolve, reject) => {
    const end = Promise.withResolvers<void>()
    const call: Promise<void> = locks.withLock(key, options, () => {
      resolve(() => {
        end.resolve()
        return call
      })
      return end.promise
    })
    call.catch(reject)
  })

/** The signal's reason, once it has one. */
export const aborted = (signal: AbortSignal): Promise<unknown> =>
  new Promise((resolve) => {
    if (signal.aborted) resolve(signal.reason)
    else signal.addEventListener("abort", () => resolve(signal.reason))
  })

/** Such as `LockContended(Self)`. */
export const nameOf = (error: unknown): string =>
  !isLockError(error) || error._tag === "InvalidLockRequest"
    ? String(error)
    : `${error._tag}(${error._tag === "LockBackendError" ? error.reason._tag : error.reason})`

export const linesAndLogger = (): { readonly lines: ReadonlyArray<string>; readonly logger: Logger } => {
  const lines: Array<string> = []
  const at = (level: string) => (line: string) => void lines.push(`${level}: ${line}`)
  return { lines, logger: { info: at("info"), warn: at("warn"), error: at("error") } }
}

/** Starts `call` at once, and tells how it has ended so far. */
export const watched = (call: Promise<unknown>): () => string => {
  let state = "pending"
  call.then((value) => state = String(value), (error) => state = nameOf(error))
  return () => state
}

/** What a message for async code must not contain. */
export const wordsOfEffect =
  /fiber|layer|scope|schedule|duration\.|node_modules\/effect\/|\b(Effect|Lock|Job|Leader)\.\w|guard/i

/** Checks that the message of an error, and of those in its `reason` and `cause`, can be copied and assigned to. */
export const assertKeepsMessage = (error: unknown): void => {
  assert.instanceOf(error, Error)
  const { message } = error
  assert.strictEqual(structuredClone(error).message, message)
  // BullMQ's sandbox copies an error in this way.
  const ownProperties = Object.getOwnPropertyNames(error).map((name) => [name, Reflect.get(error, name)])
  assert.strictEqual(JSON.parse(JSON.stringify(Object.fromEntries(ownProperties))).message, message)
  error.message = `order 7: ${message}`
  assert.strictEqual(error.message, `order 7: ${message}`)
  error.message = message
  assert.notProperty(JSON.parse(JSON.stringify({ ...error })), "message")
  if (isLockError(error)) assert.notProperty(JSON.parse(JSON.stringify(error)), "message")
  for (const inner of [Reflect.get(error, "reason"), error.cause]) if (inner instanceof Error) assertKeepsMessage(inner)
}
