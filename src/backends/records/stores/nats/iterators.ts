/**
 * The driver's iterators over keys and changes, as streams.
 *
 * The driver leaves an iterator's consumer on the server for five minutes, with no public way to delete it. This file
 * deletes the consumer through the iterator's `_data`, the only undocumented field that we use. If a driver lacks that
 * field, the server still deletes the consumer after the five minutes.
 */
import * as Effect from "effect/Effect"
import * as Stream from "effect/Stream"
import type { BackendReason } from "../../../../LockError.ts"
import * as Requests from "../../clients/requests.ts"

/** The iterator that the driver's `kv.keys()` and `kv.watch()` return. */
export interface Items<A> extends AsyncIterable<A> {
  readonly stop: () => void
  readonly _data?: { readonly delete?: () => Promise<unknown> }
}

/**
 * Turns a driver's iterator into a stream. Closes the iterator with `stop()`, because its `return()` would wait for the
 * next item. The iterator is stopped even if `start` resolves only after the stream was interrupted.
 */
export const streamOf = <A>(send: Requests.Send, start: () => Promise<Items<A>>): Stream.Stream<A, BackendReason> =>
  Stream.unwrap(Effect.gen(function*() {
    let started: Promise<Items<A>> | undefined
    yield* Effect.addFinalizer(() => Effect.sync(() => void started?.then(stop).catch(() => {})))
    const items = (yield* send(() => started = start()))[Symbol.asyncIterator]()
    return Stream.flattenIterable(
      Requests.pages(() => Effect.map(send(() => items.next()), (it) => [it.done ? [] : [it.value], !it.done]))
    )
  }))

/**
 * Streams each key of a bucket once. If a key is written during the listing, the driver repeats that key, and may never
 * finish. So a listing is restarted if no new key arrives within a timeout, which doubles with each restart.
 */
export const keysOf = (
  send: Requests.Send,
  start: () => Promise<Items<string>>
): Stream.Stream<string, BackendReason> =>
  Stream.suspend(() => {
    const emitted = new Set<string>()
    const listing = (idleTimeout: number): Stream.Stream<string, BackendReason> =>
      streamOf(send, start).pipe(
        Stream.filter((key) => !emitted.has(key)),
        Stream.timeoutOrElse({ duration: idleTimeout, orElse: () => listing(2 * idleTimeout) })
      )
    // Add a key to `emitted` only here, after the timeout stage. That stage may drop a key, and the restarted listing
    // must not skip it.
    return Stream.filter(listing(initialIdleTimeout), (key) => emitted.size < emitted.add(key).size)
  })

const initialIdleTimeout = 2000

const stop = (items: Items<unknown>): Promise<unknown> | undefined => {
  items.stop()
  return items._data?.delete?.()
}
