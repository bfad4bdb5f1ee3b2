/**
 * How a backend reports that another library holds a lock. See the Redis backend's option `alsoLock`.
 */

/** The placeholder owner id of another library's lock. */
export const foreignOwner = "another-library"

/** The field of that holder's `metadata` that names the other library's Redis key. */
export const foreignKeyField = "redisKey"

/** Returns the other library's Redis key if `holder` is that library, and otherwise `undefined`. */
export const foreignKeyOf = (
  holder: { readonly ownerId: string; readonly metadata: Readonly<Record<string, string>> }
): string | undefined => holder.ownerId === foreignOwner ? holder.metadata[foreignKeyField] : undefined
