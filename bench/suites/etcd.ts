import { Effect } from "effect"
import { etcdServer } from "../../test/support/servers/EtcdServer.ts"
import { atDistance } from "../harness/distance.ts"
import { withShortWarmUp } from "../harness/Effort.ts"
import { roundsTable } from "./rounds.ts"
import { entries, measured, sliced, type Suite } from "./Suite.ts"

export const etcd: Suite = {
  name: "etcd",
  programs: ["etcd"],
  run: (wholeEffort, log) =>
    Effect.gen(function*() {
      const effort = withShortWarmUp(wholeEffort)
      const { url } = yield* etcdServer()
      const location = yield* atDistance({ url })
      return yield* Effect.promise(async () => {
        const all = await entries("floors/etcd.ts", "contestants/etcd.ts", "peers/etcd.ts")
        return measured([
          sliced({
            id: "etcd-sequential",
            title: "etcd: one caller after another",
            about: "Acquire and release one lock in a loop, on one member. The floor is one put.",
            all,
            effort,
            keys: 1,
            log,
            location
          }),
          roundsTable({
            id: "etcd-waiters",
            title: `etcd: ${effort.waiters} waiters in one process`,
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
