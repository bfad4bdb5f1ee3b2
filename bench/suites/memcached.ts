import { Effect } from "effect"
import { evictingMemcachedServer } from "../../test/support/servers/MemcachedServer.ts"
import { atDistance } from "../harness/distance.ts"
import { roundsTable } from "./rounds.ts"
import { entries, measured, sliced, type Suite } from "./Suite.ts"

export const memcached: Suite = {
  name: "memcached",
  programs: ["memcached"],
  run: (effort, log) =>
    Effect.gen(function*() {
      const { port } = yield* evictingMemcachedServer()
      const location = yield* atDistance({ port })
      return yield* Effect.promise(async () => {
        const all = await entries("floors/memcached.ts", "contestants/memcached.ts", "peers/memcached.ts")
        return measured([
          sliced({
            id: "memcached-sequential",
            title: "Memcached: one caller after another",
            about: "Acquire and release one lock in a loop. The peers delete the key without checking its owner.",
            all,
            effort,
            keys: 1,
            log,
            location
          }),
          roundsTable({
            id: "memcached-waiters",
            title: `Memcached: ${effort.waiters} waiters in one process`,
            all,
            effort,
            log,
            location,
            work: 1
          })
        ])
      })
    })
}
