/** No peer has a semaphore on PostgreSQL, so this builds one from their locks. */
import { type Contestant, limit, looping, type Place, polling } from "../harness/Contestant.ts"
import { verrouLocks } from "./postgres.ts"

/** A caller tries one of the locks at random, and another one 10 ms later. */
const lockForEachPermit = async (place: Place) => {
  const { close, lockOf } = await verrouLocks(place)
  const tryAcquire = async (key: string) => {
    const lock = lockOf(`${key}/${Math.floor(Math.random() * (place.permits ?? limit))}`)
    return await lock.acquireImmediately() ? () => lock.release() : undefined
  }
  return { loop: looping(polling(10, tryAcquire)), close }
}

export const contestants: ReadonlyArray<Contestant> = [
  { name: "Verrou, a lock for each permit", role: "peer", package: "@verrou/core", open: lockForEachPermit }
]
