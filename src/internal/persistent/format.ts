/**
 * The stored format of a persistent lock: an ordinary lock with a prefix in its owner id, and a label that names its
 * owner. Neither the core nor a backend reads either, so every version respects the lock.
 */
import type { Holder } from "../../Holder.ts"

/** The start of the owner id. The rest is random, so that a late request can't affect the owner's next lock. */
export const ownerIdPrefix = "persistent-"

/** The field of the metadata that holds the owner's name. */
export const ownerLabel = "heldFor"

/** Returns the name of a persistent lock's owner, or `undefined` for any other holder. */
export const persistentOwnerOf = ({ metadata, ownerId }: Holder): string | undefined =>
  ownerId.startsWith(ownerIdPrefix) ? metadata[ownerLabel] : undefined
