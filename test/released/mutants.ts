/**
 * Mutants that rename something stored.
 */
import type { Change } from "../support/changedSources.ts"

interface Mutant extends Change {
  readonly name: string
  /** The server and the lock's state that detect the change, and the expected complaint. */
  readonly scheme: string
  readonly state: string
  readonly complaint: RegExp
}

export const mutants: ReadonlyArray<Mutant> = [
  {
    name: "an annotation of Kubernetes",
    file: "backends/kubernetes/readLease.ts",
    find: `"effect-lock/owner-id"`,
    replace: `"effect-lock/owner"`,
    scheme: "k8s",
    state: "held",
    complaint: /its holder's renewal is answered with Lost/
  },
  {
    name: "the marker of Cloud Storage",
    file: "backends/gcs/record.ts",
    find: `"effect-lock"`,
    everywhere: true,
    replace: `"effect-locks"`,
    scheme: "gs",
    state: "held",
    complaint: /is not a lock of this library/
  },
  {
    name: "a column of the fence in a database",
    file: "fences/Sql.ts",
    find: "owner_id",
    everywhere: true,
    replace: "holder",
    scheme: "sqlite",
    state: "fence",
    complaint: /the claim of the next holder returns RegisterError/
  },
  {
    name: "a field of the fence in Redis",
    file: "fences/Redis.ts",
    find: "'token'",
    everywhere: true,
    replace: "'number'",
    scheme: "redis",
    state: "fence",
    complaint: /the late write of an earlier holder is accepted/
  },
  {
    name: "a key of Redis",
    file: "backends/redis/keys.ts",
    find: "`lock:${escape(namespace)}:`",
    replace: "`locks:${escape(namespace)}:`",
    scheme: "redis",
    state: "held",
    complaint: /the lock of a live holder is given to another one: two holders/
  },
  {
    name: "the escapes in a key of NATS",
    file: "backends/records/stores/nats/readAndWrite.ts",
    find: `name.replaceAll("%", "=")`,
    replace: `name.replaceAll("%", "_")`,
    scheme: "nats",
    state: "given up",
    complaint: /an attempt that was given up takes the lock/
  },
  {
    name: "an attribute of DynamoDB",
    file: "backends/records/stores/dynamodb/readAndWrite.ts",
    find: "({ at, name, text, version }: Item",
    replace: "({ at, name, body: text, version }: Item",
    scheme: "dynamodb",
    state: "held",
    complaint: /is not a lock record/
  },
  {
    name: "a waiter's reservation in a record",
    file: "backends/records/record.ts",
    find: `"draining", "wanted"]`,
    replace: `"draining", "reserved"]`,
    scheme: "nats",
    state: "reserved",
    complaint: /is not a lock record/
  },
  {
    name: "a waiter's reservation in a database",
    file: "backends/sql/parts/columnFormat.ts",
    find: "= /^\\|([\\w%-]*) ",
    replace: "= /^#([\\w%-]*) ",
    scheme: "sqlite",
    state: "reserved",
    complaint: /permits that are kept for a waiter are given to another caller/
  },
  {
    name: "the set of parts in Redis",
    file: "backends/redis/lua/partScripts.ts",
    find: `":s:"`,
    replace: `":parts:"`,
    scheme: "redis",
    state: "readers",
    complaint: /inspect returns/
  },
  {
    name: "the tick in a job's owner id",
    file: "internal/job/storage/format.ts",
    find: "job-",
    everywhere: true,
    replace: "tick-",
    scheme: "notes",
    state: "job",
    complaint: /a job's run that is cut short is answered with 0 runs/
  }
]
