/**
 * The modelled Redis and a real one get the same random sequence of scripts, and must give the same replies.
 */
import { assert, describe, it } from "@effect/vitest"
import { Effect } from "effect"
import * as PartScripts from "../../../../src/backends/redis/partScripts.ts"
import { confirmPlace } from "../../../../src/backends/redis/placeScripts.ts"
import { chance } from "../../../../src/testing/simulation/World.ts"
import { isInstalled, visitor } from "../../../backends/redis/redisLocks.ts"
import { texts as plainTexts } from "../../../backends/redis/scriptChecks.ts"
import { redisServer } from "../../../support/servers/RedisServer.ts"
import { ReplyError } from "./lua.ts"
import { RedisServer } from "./server.ts"

const { acquirePart, breakPart, releasePart, renewPart, serveParts } = PartScripts
const ofParts = {
  acquire: acquirePart,
  renew: renewPart,
  release: releasePart,
  callNext: serveParts,
  breakLock: breakPart
}

const steps = 1000
const channels = "lock::i:"
const owners = ["a", "b", "c%7C"]
/** The owners that want a part, and which. */
const parts: Readonly<Record<string, string>> = { d: "1 of 3 ", e: "2 of 3 ", f: "1 of 10 ", "g%7C": "1 of 1000000 " }
/** The last inbox has no subscriber. */
const inboxes = ["one", "two+", "three+", "four"]
const listening = inboxes.slice(0, 3)

/** A command of either server. */
type Call = readonly [name: string, ...args: ReadonlyArray<string>]

// A woken waiter's first lease and its place must outlast the test, also on a slow machine.
const lasting = (text: string): string => text.replace(/\b(2000|2500|30000)\b/g, "$1000")

const callOf = (next: () => number, withParts: boolean): Call => {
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
    name: keyof typeof ofParts & keyof typeof plainTexts,
    count: number,
    ...args: ReadonlyArray<string>
  ): Call => [
    "EVAL",
    lasting(part === "" ? plainTexts[name] : ofParts[name].source),
    String(count),
    ...keys.slice(0, count),
    ...args
  ]
  const kind = next()
  if (kind < 0.45) {
    return evaluated("acquire", 4, owner, ttl, `${part}{"x":"ü|${ttl}"}`, one(["", member, member]), channels)
  }
  if (kind < 0.6) return evaluated("renew", 2, owner, one(["TOKEN", "TOKEN", "17"]), ttl)
  if (kind < 0.65) return ["EVAL", lasting(confirmPlace.source), "3", ...keys.slice(0, 3), owner, member, ""]
  if (kind < 0.85) {
    return evaluated("release", 4, owner, which, one(["", member]), next() < 0.1 ? "9000000" : "", channels)
  }
  if (kind < 0.9) return evaluated("callNext", 3, channels)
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
const listener = () => {
  const times = new Map<string, string>()
  return (reply: unknown): string =>
    JSON.stringify(reply)
      // Servers wrap a script's error in their own text.
      .replace(/^".*FOREIGN data.*"$/, "foreign data")
      .replace(/\d{16}/g, (time) => {
        if (!times.has(time)) times.set(time, `time ${times.size}`)
        return times.get(time)!
      })
      // The record of parts lives a millisecond longer than the longest of them.
      .replace(/(?<![\w"|])\d{5,8}(?!\w)/g, (left) => `about ${Math.ceil((Number(left) - 1) / 100_000)}`)
}

describe.skipIf(!isInstalled("redis-server"))("the modelled Redis", () => {
  it.live.each([false, true])(
    "the model gives the same replies and messages as a real Redis (with parts: %s)",
    (withParts) =>
      Effect.gen(function*() {
        const { port } = yield* redisServer()
        const { call, driver } = yield* visitor(port)
        const subscriber = (yield* visitor(port)).driver
        const model = new RedisServer("model", { now: () => performance.now(), after: () => {} })
        model.ahead = 1_700_000_000_000
        const heard = { real: [] as Array<string>, model: [] as Array<string> }
        subscriber.on("message", (_channel, message) => heard.real.push(message))
        for (const inbox of listening) {
          yield* Effect.promise(() => subscriber.subscribe(channels + inbox))
          const hear = (_channel: string, message: string) => void heard.model.push(message)
          model.channels.set(channels + inbox, new Set([{ hear, isGone: () => false }]))
        }
        const said = { real: listener(), model: listener() }
        const tokens = { real: "0", model: "0" }
        const next = chance(1)
        const first: ReadonlyArray<Call> = [
          ["SET", "lock::{ahead}:f", "4000000000000000"],
          ["SET", "lock::{foreign}", "something else"]
        ]
        for (let step = 0; step < steps; step++) {
          const command = first[step] ?? callOf(next, withParts)
          const filled = (token: string) =>
            command.map((word) => word.replace("TOKEN", token)) as [string, ...Array<string>]
          const real: unknown = yield* Effect.promise(() =>
            driver.call(...filled(tokens.real)).catch((error: Error) => error.message)
          )
          const [name, ...args] = filled(tokens.model)
          const modelled = answerOf(() => model.run(name, ...args))
          const words = command.map((word) => word.length > 200 ? word.trim().slice(0, 60) : word).join(" ")
          assert.strictEqual(said.model(modelled), said.real(real), `step ${step}: ${words}`)
          tokens.real = tokenOf(real) ?? tokens.real
          tokens.model = tokenOf(modelled) ?? tokens.model
        }
        // The server sends all earlier messages before this reply.
        yield* Effect.promise(() => subscriber.ping())
        assert.deepStrictEqual(heard.model.map(said.model), heard.real.map(said.real))
        assert.isAbove(heard.real.length, steps / 100)
        const keys = (yield* call("KEYS", "*")) as Array<string>
        for (const key of keys.filter((each) => !/:q|:s:/.test(each))) {
          assert.strictEqual(said.model(model.run("GET", key)), said.real(yield* call("GET", key)), key)
        }
      })
  )
})

/** The token in a reply: the caller's own, or the holder's. */
const tokenOf = (reply: unknown): string | undefined => /\d{16}/.exec(JSON.stringify(reply))?.[0]

const answerOf = (run: () => unknown): unknown => {
  try {
    return run()
  } catch (error) {
    if (error instanceof ReplyError) return error.message
    throw error
  }
}
