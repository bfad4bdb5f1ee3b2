/** The user's client is on a connection that a gateway has forgotten. Only that client can replace it. */
import { assert, describe, it } from "@effect/vitest"
import { Effect } from "effect"
import * as Redis from "effect-lock/layers/Redis"
import * as Redlock from "effect-lock/layers/Redlock"
import { Redis as Driver } from "ioredis"
import { operationsWith, reasonOf } from "../../../support/backends/operations.ts"
import { faultProxy } from "../../../support/servers/FaultProxy.ts"
import { redisServer } from "../../../support/servers/RedisServer.ts"
import { isInstalled } from "../../../support/servers/ServerProcess.ts"
import { until } from "../../../support/until.ts"

const backends = {
  Redis: (client: Driver) => Redis.make({ client }),
  Redlock: (client: Driver) => Redlock.make({ nodes: [{ client }], restartGuard: false })
}

const operations = operationsWith({ ttl: "10 seconds", budget: "1 second", willWait: true })

const clientOf = (port: number, options: { readonly socketTimeout?: number } = {}) =>
  Effect.acquireRelease(
    Effect.sync(() => new Driver(port, "127.0.0.1", options).on("error", () => {})),
    (client) => Effect.sync(() => client.disconnect())
  )

describe.skipIf(!isInstalled("redis-server")).concurrent("a dead connection of the user's client", () => {
  for (const [name, make] of Object.entries(backends)) {
    const onDeadConnection = Effect.fnUntraced(function*(options: { readonly socketTimeout?: number }) {
      const proxy = yield* Effect.flatMap(redisServer(), ({ port }) => faultProxy(port, "evalsha"))
      const client = yield* clientOf(proxy.port, options)
      const locks = operations(yield* make(client))
      let calls = 0
      const attempt = Effect.suspend(() => locks.acquire(`owner-${++calls}`, { key: `key-${calls}` }))
      yield* until("a lock is taken", Effect.isSuccess(attempt))
      yield* proxy.silenceMarked
      return attempt
    })

    it.live(`${name} names the option socketTimeout in its errors`, () =>
      Effect.gen(function*() {
        const attempt = yield* onDeadConnection({})
        const { detail } = yield* until("the advice", reasonOf(attempt), ({ detail }) => /dead connection/.test(detail))
        assert.lengthOf(detail.match(/needs the option socketTimeout/g) ?? [], 1)
      }))

    it.live(`${name} takes locks again if the client has that option`, () =>
      Effect.gen(function*() {
        const attempt = yield* onDeadConnection({ socketTimeout: 3000 })
        const details: Array<string> = []
        const noted = Effect.tapError(attempt, ({ reason }) => Effect.sync(() => details.push(reason.detail)))
        yield* until("a lock is taken again", Effect.isSuccess(noted))
        assert.isNotEmpty(details)
        assert.notInclude(details.join("\n"), "socketTimeout")
      }))
  }

  it.live("Redlock's warning names the option too, and always in the same words", () =>
    Effect.gen(function*() {
      const [first, second, third] = yield* Effect.all([redisServer(), redisServer(), redisServer()])
      const proxy = yield* faultProxy(third.port, "evalsha")
      const clients = yield* Effect.forEach([first, second, proxy], ({ port }) => clientOf(port))
      yield* Effect.forEach(clients, (client) => Effect.promise(() => client.ping()))
      const nodes = clients.map((client) => ({ client }))
      const locks = operations(yield* Redlock.make({ nodes, restartGuard: false }))
      let calls = 0
      const attempt = Effect.suspend(() => locks.acquire(`owner-${++calls}`, { key: `key-${calls}` }))
      const failuresOfThird: Array<string> = []
      // A grant does not wait for the third master, so its connection may be marked only at a later attempt.
      const noteFailure = Effect.map(Effect.andThen(proxy.silenceMarked, attempt), ({ degraded = "" }) => {
        const details = degraded.replace(/^.*?failed: /, "").split("; ")
        failuresOfThird.push(...details.filter((detail) => detail.includes(`:${proxy.port} `)))
      })
      yield* until("five warnings", Effect.ignore(noteFailure), () => failuresOfThird.length >= 5)
      assert.include(failuresOfThird[0], "needs the option socketTimeout")
      assert.lengthOf([...new Set(failuresOfThird)], 1)
    }))
})
