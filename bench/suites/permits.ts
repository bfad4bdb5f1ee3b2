import { Effect } from "effect"
import { limit } from "../harness/Contestant.ts"
import { withShortWarmUp } from "../harness/Effort.ts"
import { crowdTable } from "./crowd.ts"
import { served } from "./redis.ts"
import { entries, measured, sliced, type Suite } from "./Suite.ts"

export const permits: Suite = {
  name: "permits",
  programs: ["redis-server"],
  run: (effort, log) =>
    Effect.flatMap(served, ({ clear, counter, location }) =>
      Effect.promise(async () => {
        const all = await entries("contestants/permits.ts", "peers/permits.ts")
        const floors = (await entries("floors/redis.ts")).filter(({ name }) =>
          name === "Effect.acquireRelease: SET NX PX + compare-and-delete"
        )
        const crowd = (processes: number, waiters: number, title: string) =>
          crowdTable({
            id: `permits-crowd-${processes}x${waiters}`,
            title: `${limit} permits on Redis: ${title}`,
            all,
            clear,
            counter,
            effort,
            limit,
            log,
            location,
            processes,
            waiters,
            work: 10
          })
        const [processes, waiters] = effort.crowds[0]!
        return measured([
          sliced({
            id: "permits-sequential",
            title: `${limit} permits on Redis: one caller after another`,
            about: "Acquire and release one permit in a loop, over one connection.",
            all: [...floors, ...all],
            effort: withShortWarmUp(effort),
            keys: 1,
            log,
            location,
            reset: clear
          }),
          crowd(1, 1, "the requests of one caller"),
          crowd(processes, waiters, `${processes} processes × ${waiters} waiters`)
        ])
      }))
}
