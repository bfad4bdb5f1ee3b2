/**
 * A timer for parts of a millisecond, for a process that does nothing but relay.
 *
 * Node's timers count whole milliseconds, and spinning would take a core from the contestants. So the last stretch is
 * slept in short naps of the whole thread, and between two of them the sockets are read.
 */
import type { Timer } from "../../test/support/servers/relay.ts"

/** Milliseconds before its time from which a call is no longer left to Node's timers. */
const lastStretch = 2
/** What arrives during a nap is noticed so many milliseconds late, at worst. */
const longestNap = 0.15
/** A nap lasts about so many milliseconds longer than was asked for. */
const oversleep = 0.08

const neverChanged = new Int32Array(new SharedArrayBuffer(4))
const soon = new Set<{ readonly at: number; readonly callBack: () => void }>()
let isNapping = false

const nap = (): void => {
  let next = Number.POSITIVE_INFINITY
  for (const { at } of soon) next = Math.min(next, at)
  const left = next - oversleep - performance.now()
  if (left > 0 && soon.size > 0) Atomics.wait(neverChanged, 0, 0, Math.min(left, longestNap))
  const now = performance.now()
  for (const call of soon) {
    if (call.at > now) continue
    soon.delete(call)
    call.callBack()
  }
  isNapping = soon.size > 0
  if (isNapping) setImmediate(nap)
}

export const fineTimer: Timer = (millis, callBack) => {
  const call = { at: performance.now() + millis, callBack }
  const approach = () => {
    soon.add(call)
    if (!isNapping) setImmediate(nap)
    isNapping = true
  }
  const coarse = millis > lastStretch ? setTimeout(approach, millis - lastStretch + 1) : void approach()
  return () => {
    clearTimeout(coarse)
    soon.delete(call)
  }
}
