/** A URL has a Sentinel's port in place of its master's, or the reverse. */
import { assert, describe, it } from "@effect/vitest"
import { Effect, Layer, Option, Redacted, Stream } from "effect"
import { Lock, type LockBackend } from "effect-lock"
import * as FromUrl from "effect-lock/fromUrl"
import { failureOf } from "../../../support/backends/operations.ts"
import { certificate } from "../../../support/servers/certificate.ts"
import { closedPort } from "../../../support/servers/closedPort.ts"
import { oncePerFile } from "../../../support/servers/oncePerFile.ts"
import { redisServer, redisServerWithTls, speaksTls } from "../../../support/servers/RedisServer.ts"
import { sentinel } from "../../../support/servers/Sentinel.ts"
import { freePort, isInstalled } from "../../../support/servers/ServerProcess.ts"

const installed = isInstalled("redis-server")
const withTls = installed && isInstalled("openssl") && speaksTls()

const layerOf = (url: string) => FromUrl.layer(Redacted.make(url))

const calls: Readonly<Record<string, Effect.Effect<unknown, { readonly message: string }, LockBackend>>> = {
  guard: Lock.guard(Effect.void, "k"),
  guardIfAvailable: Lock.guardIfAvailable(Effect.void, "k"),
  inspect: Lock.inspect("k"),
  status: Lock.status("k"),
  list: Stream.runDrain(Lock.list())
}

/** Checks the message of every call. Each has a new layer, so that its own first command is the one that is refused. */
const expectAdvice = Effect.fnUntraced(function*(url: string, fits: RegExp, misleads: RegExp) {
  for (const [name, call] of Object.entries(calls)) {
    const { message } = yield* failureOf(Effect.provide(call, layerOf(url)))
    assert.match(message, /Misconfigured/, name)
    assert.match(message, fits, name)
    assert.notMatch(message, misleads, name)
  }
})

const upgrade = /Redis 6/
const useSentinel = /may be a Sentinel.*Check the port.*redis\+sentinel:.*rediss\+sentinel:.*keep the database number/
const usePort =
  /not a Sentinel\. Check the port.*26379.*Only if no Sentinel.* redis:.*rediss:.*keep the database number/

describe.skipIf(!installed)("the wrong port", () => {
  const servers = oncePerFile(Effect.gen(function*() {
    const master = yield* redisServer()
    return { master: `127.0.0.1:${master.port}`, sentinel: `127.0.0.1:${(yield* sentinel(master.port)).port}` }
  }))
  const endings = ["", "?acceptEviction=true", "/2"]

  it.effect.each(endings)(
    "redis://SENTINEL%s is advised to check the port, or to use Sentinel's URL",
    (ending) =>
      Effect.flatMap(servers, ({ sentinel }) => expectAdvice(`redis://${sentinel}${ending}`, useSentinel, upgrade))
  )

  it.effect.each(endings)(
    "redis+sentinel://MASTER/main%s is advised to check the port",
    (ending) =>
      Effect.flatMap(
        servers,
        ({ master }) => expectAdvice(`redis+sentinel://${master}/main${ending}`, usePort, upgrade)
      )
  )

  it.effect("redis+cluster://SENTINEL is advised to check the port, or to use Sentinel's URL", () =>
    Effect.flatMap(servers, ({ sentinel }) => expectAdvice(`redis+cluster://${sentinel}`, useSentinel, upgrade)))

  it.effect("a Redlock node that is a Sentinel is not led to another backend's locks", () =>
    Effect.gen(function*() {
      const second = yield* sentinel(yield* closedPort)
      const { master, sentinel: first } = yield* servers
      const url = `redlock://${first},127.0.0.1:${second.port},${master}?restartGuard=false`
      yield* expectAdvice(url, /may be a Sentinel.*Check the port/, /Redis 6|\+sentinel:/)
    }))

  it.effect("a process that follows the advice meets the locks of a process with the right port", () =>
    Effect.gen(function*() {
      const { master, sentinel } = yield* servers
      const rest = "/2?keyPrefix=app:&ttl=4m"
      const { message } = yield* failureOf(
        Effect.provide(Lock.inspect("k"), layerOf(`redis://${sentinel}${rest}`))
      )
      const advised = /redis\+sentinel:\S+/.exec(message)![0].replace("HOST:PORT", sentinel).replace("MASTER", "main")
      yield* Effect.provideContext(Lock.withLock("k"), yield* Layer.build(layerOf(`redis://${master}${rest}`)))
      const attempt = Effect.provide(Lock.guardIfAvailable(Effect.void, "k"), layerOf(advised + rest))
      assert.deepStrictEqual(yield* attempt, Option.none())
    }))

  it.effect.skipIf(!withTls)("both mistakes get the same advice over TLS", () =>
    Effect.gen(function*() {
      const { ca, port, secret, tlsPort } = yield* redisServerWithTls(yield* certificate)
      const sentinelPort = yield* freePort
      const tls = [`tls-cert-file ${ca}`, `tls-key-file ${secret}`, `tls-ca-cert-file ${ca}`, "tls-auth-clients no"]
      yield* sentinel(port, `tls-port ${sentinelPort}`, ...tls)
      yield* expectAdvice(`rediss://127.0.0.1:${sentinelPort}?ca=${ca}`, useSentinel, upgrade)
      yield* expectAdvice(`rediss+sentinel://127.0.0.1:${tlsPort}/main?ca=${ca}`, usePort, upgrade)
    }))
})
