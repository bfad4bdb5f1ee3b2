/**
 * Processes of several versions run their scripts on one Redis. So a server on which a released version and this one
 * take turns must reply, publish and store the same as a server that only the released version uses.
 */
import { assert, describe, it, vi } from "@effect/vitest"
import { Duration, Effect, Option } from "effect"
import type * as Redis from "effect-lock/layers/Redis"
import { createRequire } from "node:module"
import * as path from "node:path"
import { pathToFileURL } from "node:url"
import { AcquireReply } from "../../src/backends/redis/lua/protocol.ts"
import { isInstalled, visitor } from "../support/backends/redisLocks.ts"
import {
  callOf,
  channels,
  listener,
  listening,
  presentTexts,
  setUp,
  tokenOf
} from "../support/redisModel/randomScriptCalls.ts"
import type { ScriptTexts } from "../support/redisModel/testbed.ts"
import { latest } from "../support/released/versions.ts"
import { redisServer } from "../support/servers/RedisServer.ts"
import { chance } from "../support/simulation/World.ts"

const [oldVersion, folder] = latest

const steps = 1000

/**
 * The scripts that a released version sends to a new server. Its package does not export them. Those that it sends only
 * in the background stay this version's; `redisQueue.test.ts` runs beside the released confirmation of a queue entry.
 */
const scriptsOf = Effect.fnUntraced(function*(folder: string) {
  const found = createRequire(path.join(folder, "package.json"))
  const load = <Module>(name: string): Effect.Effect<Module> =>
    Effect.promise(() => import(/* @vite-ignore */ pathToFileURL(found.resolve(name)).href))
  const old = yield* load<typeof Effect>("effect/Effect")
  const { make } = yield* load<typeof Redis>("effect-lock/layers/Redis")
  const { driver } = yield* visitor((yield* redisServer()).port)
  const sendCommand = vi.spyOn(driver, "sendCommand")
  const useEachScript = old.gen(function*() {
    const backend = yield* make({ client: driver })
    const about = { key: "k", ownerId: "o", ttl: Duration.minutes(1), budget: Duration.minutes(1) }
    for (const part of [undefined, { permits: 1, limit: 2 }]) {
      yield* backend.tryAcquire({ ...about, part, metadata: {}, willWait: false })
      yield* backend.renew({ ...about, part, handle: "1" })
      yield* backend.release({ ...about, part, handle: Option.none(), unanswered: false })
    }
    yield* backend.break!({ ...about, now: true })
  })
  yield* Effect.promise(() => old.runPromise(old.scoped(useEachScript)))
  const texts = sendCommand.mock.calls.flatMap(([{ args, name }]) => name === "eval" ? [String(args[0])] : [])
  const names = ["acquire", "renew", "release", "acquirePart", "renewPart", "releasePart", "breakLock", "breakPart"]
  assert.lengthOf(texts, names.length)
  return { ...presentTexts, ...Object.fromEntries(names.map((name, index) => [name, texts[index]!])) }
})

// Only the process that has sent a script reads its reply, so this version may end a refusal with the counter's expiry.
const withoutWitness = (reply: unknown): unknown => {
  if (!Array.isArray(reply) || reply[0] !== AcquireReply.refused) return reply
  const [verdict, remaining, record, hasNoSubscriber, firstExpiry = -1] = reply
  return [verdict, remaining, record, hasNoSubscriber, firstExpiry]
}

/** Runs the sequence on a new server. Returns its replies, then its messages, then the records that it has left. */
const transcript = Effect.fnUntraced(function*(withParts: boolean, textsForStep: () => ScriptTexts) {
  const { port } = yield* redisServer()
  const [{ call, driver }, { driver: subscriber }] = [yield* visitor(port), yield* visitor(port)]
  const messages: Array<string> = []
  subscriber.on("message", (channel, message) => messages.push(`${channel} ${message}`))
  yield* Effect.promise(() => subscriber.subscribe(...listening.map((inbox) => channels + inbox)))
  // With a counter that is ahead of the clock, no token depends on how soon one script follows another.
  yield* call("SET", "lock::{k}:f", "5000000000000000")

  const next = chance(2)
  const replies: Array<unknown> = []
  let token = "0"
  for (let step = 0; step < steps; step++) {
    const [name, ...words] = setUp[step] ?? callOf(next, withParts, textsForStep())
    const args = words.map((word) => word.replace("TOKEN", token))
    const reply: unknown = yield* Effect.promise(() =>
      driver.call(name, ...args).catch((error: Error) => error.message)
    )
    replies.push(withoutWitness(reply))
    token = tokenOf(reply) ?? token
  }
  // The server sends all earlier messages before this reply.
  yield* Effect.promise(() => subscriber.ping())
  assert.isNotEmpty(messages)
  const records = yield* call("MGET", "lock::{k}", "lock::{ahead}")
  const counters = yield* call("MGET", "lock::{k}:f", "lock::{ahead}:f")
  return [...[...replies, ...messages, records].map(listener()), String(counters)]
})

describe.skipIf(!isInstalled("redis-server"))("the Lua scripts beside those of a released version", () => {
  it.live.each([false, true])(
    `the scripts of ${oldVersion} and of this version are interchangeable (with parts: %s)`,
    (withParts) =>
      Effect.gen(function*() {
        const [releasedTexts, coin] = [yield* scriptsOf(folder), chance(3)]
        const expected = yield* transcript(withParts, () => releasedTexts)
        const mixed = yield* transcript(withParts, () => coin() < 0.5 ? releasedTexts : presentTexts)
        expected.forEach((line, index) => assert.strictEqual(mixed[index], line, `line ${index}`))
      })
  )
})
