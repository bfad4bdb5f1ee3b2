import { Effect } from "effect"
import { redisServer } from "../../test/support/servers/RedisServer.ts"
import type { ServerProcess as RunningServer } from "../../test/support/servers/ServerProcess.ts"
import { atDistance } from "../harness/distance.ts"
import { withShortWarmUp } from "../harness/Effort.ts"
import { start, warmedUp } from "../harness/fork.ts"
import { exactly } from "../harness/statistics.ts"
import { type Column, type Row, type Table, values } from "../harness/Table.ts"
import type { Phase } from "../harness/tasks.ts"
import { describeWarmUp } from "../harness/warmUp.ts"
import { attempt, entries, inShape, measured, reference, sliced, type Suite } from "./Suite.ts"

const states = ["all five up", "two killed", "two stopped"] as const

const columns: ReadonlyArray<Column> = states.flatMap((state, index) => [
  { id: `perSecond${index}`, title: `${state}: locks per second`, unit: "/s", digits: 0, best: "highest" },
  { id: `longest${index}`, title: `${state}: longest`, unit: "ms", digits: 0 }
])

export const redlock: Suite = {
  name: "redlock",
  programs: ["redis-server"],
  run: (wholeEffort, log) =>
    Effect.gen(function*() {
      const effort = withShortWarmUp(wholeEffort)
      const servers = yield* Effect.forEach(Array.from({ length: 5 }), () => redisServer(), {
        concurrency: "unbounded"
      })
      const [first, second] = servers
      if (first === undefined || second === undefined) return []
      const each = (change: (server: RunningServer) => Effect.Effect<void>) =>
        Effect.runPromise(Effect.forEach([first, second], change, { concurrency: 2, discard: true }))
      // Each state lasts until the next one.
      const bringAbout = [
        async () => {},
        () => each((server) => server.kill),
        async () => {
          await each((server) => server.start)
          // Clients reconnect by themselves. The pause between their tries grows to some seconds.
          await new Promise((resolve) => setTimeout(resolve, Math.min(5000, effort.phase)))
          await each((server) => server.signal("SIGSTOP"))
        }
      ]
      const location = yield* atDistance({ urls: servers.map(({ url }) => url) })
      return yield* Effect.promise(async () => {
        const all = await entries("floors/redlock.ts", "contestants/redlock.ts", "peers/redlock.ts")
        const up = sliced({
          id: "redlock-sequential",
          title: "Redlock: five masters, one caller after another",
          about: "Acquire and release one lock on five masters, in a loop.",
          all,
          effort,
          keys: 1,
          log,
          location
        })
        const lost = async (): Promise<Table> => {
          const title = "Redlock: two of five masters lost while it runs"
          log(title)
          const rows: Array<Row> = []
          for (const entry of inShape(all, "alone").filter(({ wanted }) => wanted)) {
            rows.push(
              await attempt(entry, log, async () => {
                const milliseconds = effort.phase
                const child = start({
                  kind: "phases",
                  contestant: reference(entry),
                  location,
                  warmUp: effort.warmUp,
                  phases: states.length,
                  milliseconds
                })
                const phases: Array<Phase> = []
                try {
                  for (const change of bringAbout) {
                    await warmedUp(child)
                    await change()
                    child.send({ kind: "go" })
                    phases.push(await child.next<Phase>("phase", milliseconds + 30_000))
                  }
                } finally {
                  await child.end()
                  await each((server) => server.kill)
                  await each((server) => server.start)
                }
                return {
                  violations: phases.reduce((sum, phase) => sum + phase.violations, 0),
                  values: values(Object.fromEntries(phases.flatMap((phase, index) => [
                    [`perSecond${index}`, exactly(phase.done / phase.milliseconds * 1000)],
                    [`longest${index}`, exactly(phase.longest)]
                  ])))
                }
              })
            )
          }
          return {
            id: "redlock-lost",
            title,
            about: "One caller acquires and releases one lock in a loop, with clients connected to all five masters: "
              + `${
                effort.phase / 1000
              } s each with all running, with two killed, and (after a restart) with two paused `
              + "(SIGSTOP: connected, but unresponsive). The peers' clients use the ioredis defaults. The longest time "
              + `includes calls that had not finished by the end. ${describeWarmUp(effort.warmUp)}`,
            columns,
            rows,
            charts: [{ column: "longest2", scale: "logarithmic" }]
          }
        }
        return measured([up, { id: "redlock-lost", measure: lost }])
      })
    })
}
