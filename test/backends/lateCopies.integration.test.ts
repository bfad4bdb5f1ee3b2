/** A request's connection is reset, the request is sent again, and the first copy reaches the server later. */
import { assert, describe, it } from "@effect/vitest"
import { Duration, Effect, Logger, Option, type Scope } from "effect"
import { Lock, LockBackend, Permits } from "effect-lock"
import { type AddressInfo, connect, createServer, type Socket } from "node:net"
import { backendAt, patient } from "../support/backends/storeLocks.ts"
import { oncePerFile } from "../support/servers/oncePerFile.ts"
import { resetConnection } from "../support/servers/reset.ts"
import { urls } from "../support/servers/urls.ts"
import { until } from "../support/until.ts"

/** Keeps back the next request that contains a text, and resets its client. */
const gateway = Effect.fnUntraced(function*(url: string) {
  const sockets: Array<Socket> = []
  const { port } = new URL(url)
  let wanted: { readonly text: string; readonly resetAfter: number } | undefined
  let late: Effect.Effect<void> | undefined
  const listener = createServer({ noDelay: true }, (client) => {
    const server = connect({ port: Number(port), host: "127.0.0.1", noDelay: true })
    for (const socket of [client, server]) sockets.push(socket.on("error", () => {}))
    server.pipe(client)
    client.on("data", (piece: Buffer) => {
      if (wanted === undefined || !piece.includes(wanted.text)) return void server.write(piece)
      server.unpipe(client)
      client.pause()
      setTimeout(() => resetConnection(client), wanted.resetAfter)
      wanted = undefined
      late = Effect.callback((resume) => void server.once("data", () => resume(Effect.void)).resume().write(piece))
    })
  })
  yield* Effect.addFinalizer(() =>
    Effect.sync(() => {
      listener.close()
      for (const socket of sockets) socket.destroy()
    })
  )
  yield* Effect.callback<void>((resume) => void listener.listen(0, "127.0.0.1", () => resume(Effect.void)))
  return {
    url: url.replace(`:${port}`, `:${(listener.address() as AddressInfo).port}`),
    keepBack: (text: string, resetAfter = 0) => void (wanted = { text, resetAfter }),
    /** Returns when the server has answered the copy. */
    deliver: Effect.suspend(() => late ?? Effect.die("no request was kept back"))
  }
})

const setUp = Effect.fnUntraced(function*(url: string) {
  const { deliver, keepBack, url: rerouted } = yield* gateway(url)
  const [key, mark] = [crypto.randomUUID(), crypto.randomUUID()]
  const other = Effect.provideService(LockBackend, yield* backendAt(url))
  const own = Effect.provideService(LockBackend, yield* backendAt(rerouted))
  const holders = Effect.map(other(Lock.inspect(key)), (holders) => holders.map(({ ownerId }) => ownerId))
  const isFree = Effect.map(other(Lock.guardIfAvailable(Effect.void, key, patient)), Option.isSome)
  // Only an attempt's write contains the metadata.
  return { deliver, holders, isFree, keepBack, key, mark, options: { ...patient, metadata: { mark } }, other, own }
})

const kinds = {
  "a lock": (key: string, options: object) => Lock.withLock(key, options),
  "a read lock": (key: string, options: object) => Lock.withReadLock(key, options),
  "a permit": (key: string, options: object) => Permits.make(key, 2, options).takeScoped(1)
}

const servers = urls.filter(({ scheme }) => ["redis", "postgres", "mysql"].includes(scheme))
  .flatMap(({ backend, isInstalled, url }) => {
    const started = oncePerFile(Effect.orDie(url))
    return backend !== "postgres" ? [{ name: backend, isInstalled, url: started }] : [
      { name: "postgres with listen", isInstalled, url: started },
      { name: "postgres", isInstalled, url: Effect.map(started, (url) => url.split("?")[0]!) }
    ]
  })

for (const { isInstalled, name, url } of servers) {
  describe.concurrent.each(Object.entries(kinds))(`on ${name}, a late copy of a request for %s`, (_kind, take) => {
    const history = (
      what: string,
      run: (world: Effect.Success<ReturnType<typeof setUp>>) => Effect.Effect<void, unknown, Scope.Scope>
    ) =>
      it.live.skipIf(!isInstalled)(what, () =>
        Effect.gen(function*() {
          const world = yield* setUp(yield* url)
          // It connects, and prepares its statements.
          yield* Effect.scoped(world.own(Effect.flatMap(take(`warm/${world.mark}`, patient), ({ renew }) => renew)))
          yield* run(world)
        }).pipe(Effect.provide(Logger.layer([]))), 120_000)

    history(
      "an attempt that arrives during the lease leaves one holder, and none afterwards",
      (world) =>
        Effect.gen(function*() {
          const { deliver, holders, isFree, keepBack, key, mark, options, own } = world
          keepBack(mark)
          const lease = yield* own(take(key, options))
          yield* deliver
          assert.deepStrictEqual(yield* holders, [lease.ownerId])
          assert.isFalse(yield* isFree)
          yield* lease.release
          assert.isTrue(yield* isFree)
        })
    )

    history("an attempt that arrives after the release takes nothing", (world) =>
      Effect.gen(function*() {
        const { deliver, isFree, keepBack, key, mark, options, own } = world
        keepBack(mark)
        yield* Effect.scoped(own(take(key, options)))
        yield* deliver
        assert.isTrue(yield* isFree)
      }))

    // MySQL reads first, and sends no write for a lock that is taken.
    if (name !== "mysql") {
      history("an attempt that arrives after its refusal takes nothing", (world) =>
        Effect.gen(function*() {
          const { deliver, isFree, keepBack, key, mark, options, other, own } = world
          const first = yield* other(Lock.withLock(key, patient))
          keepBack(mark)
          assert.strictEqual((yield* Effect.flip(own(take(key, { ...options, wait: 0 }))))._tag, "LockContended")
          yield* first.release
          yield* deliver
          assert.isTrue(yield* isFree)
        }))
    }

    for (const verb of ["renew", "release"] as const) {
      history(`a ${verb} that arrives late does not touch the next holder`, (world) =>
        Effect.gen(function*() {
          const { deliver, holders, isFree, keepBack, key, options, other, own } = world
          const lease = yield* own(take(key, options))
          keepBack(lease.ownerId)
          yield* Effect.ignore(lease[verb])
          yield* lease.release
          const next = yield* other(Lock.withLock(key, patient))
          yield* deliver
          assert.deepStrictEqual(yield* holders, [next.ownerId])
          yield* next.release
          assert.isTrue(yield* isFree)
        }))
    }

    history(
      "the lease is trusted from before the first try",
      ({ keepBack, key, mark, options, own }) =>
        Effect.gen(function*() {
          keepBack(mark, 1100)
          const lease = yield* own(take(key, { ...options, ttl: "1 minute", operationTimeout: "15 seconds" }))
          assert.isBelow(Duration.toMillis(yield* lease.remaining), 59_000)
        })
    )

    if (take === kinds["a lock"]) {
      history(
        "an attempt that arrives during the cooldown neither opens nor takes the lock",
        (world) =>
          Effect.gen(function*() {
            const { deliver, holders, isFree, keepBack, key, mark, options, own } = world
            keepBack(mark)
            yield* Effect.scoped(own(take(key, { ...options, restFor: "1 hour" })))
            const before = yield* holders
            yield* deliver
            assert.deepStrictEqual(yield* holders, before)
            assert.isFalse(yield* isFree)
          })
      )

      history("an attempt that arrives after the cooldown takes nothing", (world) =>
        Effect.gen(function*() {
          const { deliver, holders, isFree, keepBack, key, mark, options, own } = world
          keepBack(mark)
          yield* Effect.scoped(own(take(key, { ...options, restFor: "300 millis" })))
          yield* until("the cooldown is over", Effect.map(holders, ({ length }) => length === 0))
          yield* deliver
          assert.isTrue(yield* isFree)
        }))
    }
  })
}
