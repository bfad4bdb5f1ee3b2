/** Random sequences of script calls, for tests that compare the replies of two servers. */
import * as LockScripts from "../../../src/backends/redis/lua/lockScripts.ts"
import * as PartScripts from "../../../src/backends/redis/lua/partScripts.ts"
import * as QueueExpiry from "../../../src/backends/redis/lua/queueExpiry.ts"
import { textsOf } from "./changedScripts.ts"
import type { ScriptTexts } from "./testbed.ts"

/** The scripts of this version. */
export const presentTexts: ScriptTexts = textsOf({ ...LockScripts, ...PartScripts, ...QueueExpiry })

const ofParts = {
  acquire: "acquirePart",
  renew: "renewPart",
  release: "releasePart",
  wakeNext: "serveParts",
  breakLock: "breakPart"
}

export const channels = "lock::i:"
const owners = ["a", "b", "c%7C"]
/** The owners that want a part, and which. */
const parts: Readonly<Record<string, string>> = { d: "1 of 3 ", e: "2 of 3 ", f: "1 of 10 ", "g%7C": "1 of 1000000 " }
/** The last inbox has no subscriber. */
const inboxes = ["one", "two+", "three+", "four"]
export const listening = inboxes.slice(0, 3)

/** A command of either server. */
export type Call = readonly [name: string, ...args: ReadonlyArray<string>]

// A woken waiter's first lease and its queue entry must outlast the test, also on a slow machine.
const withLongTimeouts = (text: string): string => text.replace(/\b(2000|2500|30000)\b/g, "$1000")

/** The first commands of a sequence. */
export const setUp: ReadonlyArray<Call> = [
  ["SET", "lock::{ahead}:f", "4000000000000000"],
  ["SET", "lock::{foreign}", "something else"]
]

/** The next command of a sequence. */
export const callOf = (next: () => number, withParts: boolean, texts: ScriptTexts = presentTexts): Call => {
  const one = <A>(all: ReadonlyArray<A>): A => all[Math.floor(next() * all.length)]!
  const record = `lock::{${next() < 0.03 ? "foreign" : one(["k", "ahead"])}}`
  const owner = one(withParts ? [owners[0]!, ...Object.keys(parts)] : owners)
  const part = parts[owner] ?? ""
  const keys = [record, `${record}:f`, `${record}:q`, `${record}:d:${owner}`]
  const ttl = one(["100000", "3000000", "70000000"])
  const member = `${one(inboxes)}|${ttl}|${owner}|${part}{}`
  // `TOKEN` is replaced by the last token that the server has returned.
  const which = one(["", "TOKEN", "TOKEN", "TOKENh", "TOKENw", "17"])
  const evaluated = (
    name: keyof typeof ofParts,
    count: number,
    ...args: ReadonlyArray<string>
  ): Call => [
    "EVAL",
    withLongTimeouts(texts[part === "" ? name : ofParts[name]]!),
    String(count),
    ...keys.slice(0, count),
    ...args
  ]
  const kind = next()
  if (kind < 0.45) {
    return evaluated("acquire", 4, owner, ttl, `${part}{"x":"ü|${ttl}"}`, one(["", member, member]), channels)
  }
  if (kind < 0.6) return evaluated("renew", 2, owner, one(["TOKEN", "TOKEN", "17"]), ttl)
  if (kind < 0.65) {
    return ["EVAL", withLongTimeouts(texts.confirmQueueEntry!), "3", ...keys.slice(0, 3), owner, member, ""]
  }
  if (kind < 0.85) {
    return evaluated("release", 4, owner, which, one(["", member]), next() < 0.1 ? "9000000" : "", channels)
  }
  if (kind < 0.9) return evaluated("wakeNext", 3, channels)
  if (kind < 0.95) return evaluated("breakLock", 3, owner, one(["now", "drain"]), channels)
  return one<Call>([
    ["DEL", keys[3]!],
    ["PTTL", record],
    ["GET", record],
    ["ZRANGE", keys[2]!, "0", "-1"],
    ["EXISTS", keys[1]!],
    ["ZPOPMIN", record]
  ])
}

/** Normalises one server's replies: times become indexes, and remaining times are rounded. */
export const listener = () => {
  const times = new Map<string, string>()
  return (reply: unknown): string =>
    JSON.stringify(reply)
      // Servers wrap a script's error in their own text.
      .replace(/^".*FOREIGN data.*"$/, "foreign data")
      .replace(/\d{16}/g, (time) => {
        if (!times.has(time)) times.set(time, `time ${times.size}`)
        return times.get(time)!
      })
      // A token counter expires two days after its last write, which is a different time on each server.
      .replace(/"\d{13}"/g, "expiry")
      // The record of parts lives a millisecond longer than the longest of them.
      .replace(/(?<![\w"|])\d{5,8}(?!\w)/g, (pttl) => `about ${Math.ceil((Number(pttl) - 1) / 100_000)}`)
}

/** The token in a reply: the caller's own, or the holder's. */
export const tokenOf = (reply: unknown): string | undefined => /\d{16}/.exec(JSON.stringify(reply))?.[0]
