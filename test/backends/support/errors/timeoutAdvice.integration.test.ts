/** A blocked process sees what it would see of a silent server, so each timeout's advice must name both causes. */
import { assert, describe, it } from "@effect/vitest"
import { Effect } from "effect"
import { Lock } from "effect-lock"
import * as FromUrl from "effect-lock/fromUrl"
import { logged } from "../../../support/logged.ts"
import { saysNothing } from "../../../support/servers/connectionFailures.ts"

const urls = [
  "redis://HOST",
  "rediss://HOST",
  "memcached://HOST",
  "etcd://HOST",
  "etcd://user:password@HOST",
  "postgres://user@HOST/db",
  "postgres://user@HOST/db?connect_timeout=1&operationTimeout=9s",
  "mysql://user@HOST/db",
  "nats://HOST/locks",
  "mongodb://HOST/db",
  "gs://locks?endpoint=http://HOST"
]

describe.concurrent("a timeout names a blocked process and operationTimeout", () => {
  it.live.each(urls)("on %s", (url) =>
    Effect.gen(function*() {
      const { port } = yield* saysNothing
      const defaults = url.includes("operationTimeout") ? {} : { operationTimeout: 1000 }
      const layer = FromUrl.layer(url.replace("HOST", `127.0.0.1:${port}`) as FromUrl.LockUrl, { defaults })
      const { result } = yield* logged(Effect.provide(Lock.guard(Effect.void, "k", { wait: 0 }), layer))
      const { message } = yield* Effect.flip(Effect.fromResult(result))
      assert.match(message, /event loop was blocked.*operationTimeout/)
      assert.lengthOf(message.match(/event loop/g)!, 1, message)
    }))
})
