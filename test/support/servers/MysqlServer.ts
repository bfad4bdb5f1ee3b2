/** A real MySQL with a new data directory, whose user is `root` without a password. */
import { Effect } from "effect"
import * as path from "node:path"
import { programOf, serverProcess } from "./ServerProcess.ts"
import { tcpAnswer } from "./tcpAnswer.ts"

// Not by its name alone: Debian's mysqld is a MariaDB.
export const mysqlProgram = programOf("mysqld")

export const hasMysql = path.isAbsolute(mysqlProgram)

// The data directory is renamed when it is complete, so a kill during the set-up leaves none. The default root may only
// connect through the socket. The server runs as the current user, because others may be unable to read its folder.
const script = `
user=$(id -un)
test -d data || {
  echo "CREATE USER root@'127.0.0.1';" > users.sql
  echo "GRANT ALL ON *.* TO root@'127.0.0.1' WITH GRANT OPTION;" >> users.sql
  "$0" --no-defaults --user="$user" --initialize-insecure --innodb-flush-log-at-trx-commit=0 --init-file="$PWD/users.sql" \\
    --datadir="$PWD/data.$$" || exit 1
  mv "data.$$" data
}
exec "$0" --no-defaults --user="$user" --datadir="$PWD/data" --socket="$PWD/socket" --pid-file="$PWD/pid" --bind-address=127.0.0.1 \\
  --skip-name-resolve --disable-log-bin --mysqlx=OFF "$@"
`

export const mysqlServer = (...args: ReadonlyArray<string>) =>
  serverProcess({
    name: "mysql",
    command: ({ port }) => [
      ...["sh", "-c", script, mysqlProgram, `--port=${port}`, "--innodb-flush-log-at-trx-commit=2"] as const,
      "--innodb-buffer-pool-size=32M",
      "--innodb-redo-log-capacity=16M",
      "--max-connections=300",
      ...args
    ],
    // The server sends a greeting on every connection.
    answers: (port) => Effect.map(tcpAnswer(port, ""), (reply) => reply.includes("caching_sha2_password"))
  })
