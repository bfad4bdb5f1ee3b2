/** The servers and tools that the tests start. test/support/servers looks for them on the PATH and in these folders. */
import * as path from "node:path"
import { modules } from "./dependencies.mjs"
import { fromConda, isOnPath, type Program } from "./programs.ts"

/** For `npm test` and `npm run test:faults`. */
export const servers: ReadonlyArray<Program> = [
  { program: "redis-server", apt: "redis-server", brew: "redis" },
  { program: "memcached", apt: "memcached", brew: "memcached" },
  { program: "etcd", apt: "etcd-server", brew: "etcd" },
  { program: "postgres", sibling: "pg_ctlcluster", apt: "postgresql", brew: "postgresql" },
  { program: "mariadbd", apt: "mariadb-server", brew: "mariadb" },
  { program: "pgbouncer", apt: "pgbouncer", brew: "pgbouncer" },
  { program: "nats-server", apt: "nats-server", brew: "nats-server" },
  // Another lock library, with which the tests of `alsoLock` share locks.
  { program: "redis-py", installedAt: "/usr/lib/python3/dist-packages/redis", apt: "python3-redis" },
  // Debian has neither of these.
  fromConda("kube-apiserver", "kubernetes-server=1.34", ".servers"),
  fromConda("mysqld", "mysql-server=8.4", ".servers"),
  // The tools that run the pages' commands. redis-cli, psql and mariadb come with their servers.
  { program: "etcdctl", apt: "etcd-client", brew: "etcd" },
  { program: "sqlite3", apt: "sqlite3", brew: "sqlite" },
  { program: "nc", apt: "netcat-openbsd", brew: "netcat" },
  fromConda("kubectl", "kubernetes-client=1.34", ".servers"),
  // A shell with its own rules for quotes, into which the tests paste the commands that effect-lock prints.
  { program: "fish", apt: "fish", brew: "fish" }
]

/** For S3, MongoDB and Azure Blob. They are too large to install for every run. */
const stores: ReadonlyArray<Program> = [
  fromConda("minio", "minio-server", ".stores/minio"),
  fromConda("mongod", "mongodb", ".stores/mongod"),
  {
    program: "azurite-blob",
    name: "azurite@3.37.0",
    folder: path.join(modules, ".stores/azurite-blob"),
    installer: "npm"
  }
]

/** Evaluates the alerting rules of docs/operations.md in `npm run test:full`. It needs no running Prometheus. */
export const promtool: Program = { program: "promtool", apt: "prometheus", brew: "prometheus" }

const unlessOnPath = (programs: ReadonlyArray<Program>): ReadonlyArray<Program> =>
  programs.filter(({ program }) => !isOnPath(program))

/** For `npm test` in CI. */
export const serversOfEveryBackend: ReadonlyArray<Program> = [...servers, ...unlessOnPath(stores)]

/** With a second server for S3. */
export const serversAndStores: ReadonlyArray<Program> = [
  ...serversOfEveryBackend,
  ...unlessOnPath([fromConda("weed", "seaweedfs", ".stores/weed")])
]
