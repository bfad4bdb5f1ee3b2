/** Names the backends that a run had no server for. Import it after the set-up, because it looks for them when it loads. */
import { hasMysql } from "../../test/support/servers/MysqlServer.ts"
import { hasPostgres } from "../../test/support/servers/PostgresServer.ts"
import { isInstalled } from "../../test/support/servers/ServerProcess.ts"
import { azurite, dynalite, minio, mongodb, nats, presentStores } from "../../test/support/servers/stores.ts"

/** The other backends are tested without an installed server. */
const hasServer: Readonly<Record<string, boolean>> = {
  "Redis": isInstalled("redis-server"),
  "Redlock": isInstalled("redis-server"),
  "PostgreSQL": hasPostgres,
  "MariaDB": isInstalled("mariadbd"),
  "MySQL": hasMysql,
  "etcd": isInstalled("etcd"),
  "Memcached": isInstalled("memcached"),
  "NATS": presentStores.includes(nats),
  "DynamoDB": presentStores.includes(dynalite),
  "S3": presentStores.includes(minio),
  "Azure Blob": presentStores.includes(azurite),
  "MongoDB": presentStores.includes(mongodb)
}

export const showUntested = (): ReadonlyArray<string> => {
  const names = Object.keys(hasServer).filter((name) => !hasServer[name])
  return names.length === 0 ? [] : [
    `Backends that were not tested: ${names.join(", ")}.`,
    "To install their servers and test them: CI=1 npm test -- laws"
  ]
}
