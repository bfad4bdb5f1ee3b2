/** Lists the held locks by reading their directories. */
import * as Effect from "effect/Effect"
import * as Stream from "effect/Stream"
import { decode, encode, fileName } from "../../internal/common/names/encodedName.ts"
import type * as LockBackend from "../../LockBackend.ts"
import { type FileStore, orElseMissing } from "./disk.ts"
import { type FileFailure, isForeignEntry } from "./errors.ts"
import * as Expiry from "./expiry.ts"

/**
 * Lists the held locks, and skips directories that are not valid locks. A directory's name normally encodes the key.
 * Long keys are hashed instead, so they are read from the lock's file.
 */
export const heldKeys = (store: FileStore, keyPrefix: string): Stream.Stream<LockBackend.HeldKey, FileFailure> =>
  Stream.fromIterableEffect(orElseMissing(store.fs.readDirectory(store.locks), [])).pipe(
    Stream.filter((name) => name.startsWith("lh-") || name.startsWith(`l-${encode(keyPrefix)}`)),
    Stream.mapEffect((name) =>
      Effect.gen(function*() {
        const key = name.startsWith("l-") ? decode(name.slice(2)) : undefined
        const held = yield* Effect.catchIf(
          Effect.map(Expiry.readLock(store, store.path.join(store.locks, name), key), ({ held }) => held),
          isForeignEntry,
          () => Effect.undefined
        )
        const lockKey = key ?? held?.record?.key
        if (held === undefined || lockKey === undefined || !lockKey.startsWith(keyPrefix)) return []
        return (yield* fileName("l", lockKey)) === name ? [{ key: lockKey, holders: [held.holder] }] : []
      })
    ),
    Stream.flattenIterable
  )

/**
 * Lists the held locks of all namespaces. Very long namespaces are skipped: their directories are named by a hash,
 * which can't be decoded.
 */
export const listAllNamespaces = (store: FileStore): Stream.Stream<LockBackend.HeldName, FileFailure> => {
  const root = store.path.dirname(store.locks)
  return Stream.fromIterableEffect(store.fs.readDirectory(root)).pipe(
    Stream.flatMap((name) => {
      const namespace = name.startsWith("n-") ? decode(name.slice(2)) : undefined
      return namespace === undefined ? Stream.empty : Stream.map(
        heldKeys({ ...store, namespace, locks: store.path.join(root, name) }, ""),
        ({ key }) => ({ namespace, key })
      )
    })
  )
}
