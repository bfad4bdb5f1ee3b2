/**
 * Stores whose answers pass a machine with another clock: a proxy that writes its own `Date`.
 * `test:faults` runs a sample on dynalite.
 */
import { describe, it } from "@effect/vitest"
import { Effect } from "effect"
import { createServer, request } from "node:http"
import type { AddressInfo } from "node:net"
import { oncePerFile } from "../../../support/servers/oncePerFile.ts"
import { azurite, chosenStores, dynalite, minio, presentStores } from "../../../support/servers/stores.ts"
import { sized } from "../../../support/size.ts"
import { keepsHolders, offset, takesOverExpired } from "./clockSkew.ts"

const tested = sized({ whole: chosenStores, sample: chosenStores.filter((store) => store === dynalite) })

/** A proxy whose `Date` is ahead by so many milliseconds. */
const proxyOf = (target: number, ahead: number) =>
  Effect.gen(function*() {
    const server = createServer((incoming, outgoing) => {
      const { headers, method, url } = incoming
      const passed = request(
        { host: "127.0.0.1", port: target, headers, method, path: url, agent: false },
        (answer) => {
          const date = new Date(Date.now() + ahead).toUTCString()
          answer.pipe(outgoing.writeHead(answer.statusCode!, { ...answer.headers, date }))
        }
      )
      incoming.pipe(passed.on("error", () => outgoing.destroy()))
    })
    yield* Effect.acquireRelease(
      Effect.callback<void>((resume) => void server.listen(0, "127.0.0.1", () => resume(Effect.void))),
      () => Effect.sync(() => server.close().closeAllConnections())
    )
    return { port: (server.address() as AddressInfo).port, cut: Effect.sync(() => server.closeAllConnections()) }
  })

for (const store of [minio, azurite, dynalite].filter((store) => tested.includes(store))) {
  describe.skipIf(!presentStores.includes(store))(`${store.name} behind a proxy whose clock is ahead`, () => {
    const started = oncePerFile(store.start)

    it.live("no lease expires early, and a crashed holder's lease is taken over", () =>
      Effect.gen(function*() {
        const server = yield* started
        const proxy = yield* proxyOf(server.port, offset)
        const behind = store.url(proxy.port)
        // DynamoDB stamps nothing itself, so its processes must get their `Date` from one clock.
        const direct = store === dynalite ? behind : store.url(server.port)
        const outage = store.isDurable ? Effect.andThen(server.kill, server.start) : proxy.cut
        yield* keepsHolders("direct", direct, behind, outage)
        yield* keepsHolders("behind", behind, behind, proxy.cut)
        yield* takesOverExpired("dead", direct, behind)
      }))
  })
}
