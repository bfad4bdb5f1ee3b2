import { Effect } from "effect"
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
    answers: (port) => Effect.map(tcpAnswer(port, "PING\r\n"), (said) => /^(\+PONG|-NOAUTH)/.test(said))
  })
