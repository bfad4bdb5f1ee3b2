import { Effect } from "effect"
import { until } from "../until.ts"
import { programOf, serverProcess } from "./ServerProcess.ts"
import { tcpAnswer } from "./tcpAnswer.ts"

/**
 * A Sentinel that monitors one master. Its timeout is longer than the stalls of a busy machine. `more` are lines of its
 * configuration.
 */
export const sentinel = (master: number, ...more: ReadonlyArray<string>) =>
  serverProcess({
    name: "sentinel",
    command: ({ directory, port }) => [
      "sh",
      "-c",
      `printf 'port ${port}\\nbind 127.0.0.1\\ndir ${directory}\\nsentinel monitor main 127.0.0.1 ${master} 1\\n`
      + `sentinel down-after-milliseconds main 1000\\nsentinel failover-timeout main 5000\\n${
        more.map((line) => `${line}\\n`).join("")
      }' > sentinel.conf;`
      + `exec ${programOf("redis-server")} sentinel.conf --sentinel`
    ],
    answers: (port) => Effect.map(tcpAnswer(port, "PING\r\n"), (reply) => /^(\+PONG|-NOAUTH)/.test(reply))
  })

/**
 * Waits until the Sentinel on `port` is connected to `count` replicas or other Sentinels. It lists them earlier, flagged
 * `disconnected`. Until that flag is gone, it promotes no such replica, and ioredis ignores such a Sentinel.
 */
export const untilConnected = (port: number, count: number, to: "REPLICAS" | "SENTINELS"): Effect.Effect<void> =>
  Effect.asVoid(
    until(`Sentinel is connected to ${count} ${to}`, tcpAnswer(port, `SENTINEL ${to} main\r\n`), (reply) => {
      const flags = Array.from(reply.matchAll(/\nflags\r\n\$\d+\r\n(\S+)\r\n/g), ([, text]) => text!)
      return flags.filter((text) => !text.includes("disconnected")).length >= count
    })
  )
