/** A real PgBouncer in front of PostgreSQL, with transaction pooling. */
import { Effect } from "effect"
import { writeFileSync } from "node:fs"
import * as path from "node:path"
import { postgresHello } from "./PostgresServer.ts"
import { serverProcess } from "./ServerProcess.ts"
import { tcpAnswer } from "./tcpAnswer.ts"
import { unprivileged } from "./unprivileged.ts"

export const pgbouncerServer = (postgres: number, ...settings: ReadonlyArray<string>) =>
  serverProcess({
    name: "pgbouncer",
    command: ({ directory, port }) => {
      const file = path.join(directory, "pgbouncer.ini")
      writeFileSync(
        file,
        [
          "[databases]",
          `* = host=127.0.0.1 port=${postgres} user=postgres`,
          "[pgbouncer]",
          "listen_addr = 127.0.0.1",
          `listen_port = ${port}`,
          "unix_socket_dir =",
          "auth_type = any",
          "pool_mode = transaction",
          "default_pool_size = 8",
          "max_client_conn = 300",
          ...settings,
          ""
        ].join("\n")
      )
      return unprivileged(directory, ["pgbouncer", file])
    },
    answers: (port) => Effect.map(tcpAnswer(port, postgresHello), (reply) => reply.startsWith("R"))
  })
