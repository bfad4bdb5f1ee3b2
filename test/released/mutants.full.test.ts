/**
 * Renames something stored in a copy of the sources, and checks that the stored records detect it. `programs.test.ts`
 * does the same for the API.
 */
import { NodeServices } from "@effect/platform-node"
import { assert, describe, it } from "@effect/vitest"
import { Effect } from "effect"
import { copyFileSync, readFileSync } from "node:fs"
import * as path from "node:path"
import { type Change, withChange } from "../stress/simulation/changedSources.ts"
import { everyNth } from "../support/size.ts"
import { complaintsAbout, complaintsAboutNotes, type Records } from "./records.ts"
import { places } from "./stores.ts"
import { present, startVersion } from "./versions.ts"

interface Mutant extends Change {
  readonly name: string
  /** The server and the lock's state that detect the change, and the expected complaint. */
  readonly scheme: string
  readonly state: string
  readonly complaint: RegExp
}

const mutants: ReadonlyArray<Mutant> = [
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
    file: "layers/Nats.ts",
    find: `name.replaceAll("%", "=")`,
    replace: `name.replaceAll("%", "_")`,
    scheme: "nats",
    state: "given up",
    complaint: /an attempt that was given up takes the lock/
  },
  {
    name: "an attribute of DynamoDB",
    file: "layers/DynamoDb.ts",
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
    file: "backends/sql/partList.ts",
    find: "= /^\\|([\\w%-]*) ",
    replace: "= /^#([\\w%-]*) ",
    scheme: "sqlite",
    state: "reserved",
    complaint: /permits that are kept for a waiter are given to another caller/
  },
  {
    name: "the set of parts in Redis",
    file: "backends/redis/partScripts.ts",
    find: `":s:"`,
    replace: `":parts:"`,
    scheme: "redis",
    state: "readers",
    complaint: /inspect returns/
  },
  {
    name: "the tick in a job's owner id",
    file: "internal/job/format.ts",
    find: "job-",
    everywhere: true,
    replace: "tick-",
    scheme: "notes",
    state: "job",
    complaint: /a job's run that is cut short is answered with 0 runs/
  }
]

const folder = path.join(import.meta.dirname, "ec0fc1f")

describe("a changed storage format", { concurrent: true }, () => {
  for (const { complaint, name, scheme, state, ...change } of everyNth(2, mutants)) {
    const place = places.find((place) => place.scheme === scheme)
    // A store that the tests leave out.
    if (place === undefined && scheme !== "notes") continue
    it.live.skipIf(place?.isInstalled === false)(
      `the stored records detect a change to ${name}`,
      () =>
        Effect.promise(() =>
          withChange(change, (_, copy) => {
            copyFileSync(path.join(present, "package.json"), path.join(copy, "package.json"))
            const found = Effect.gen(function*() {
              const kept = JSON.parse(readFileSync(path.join(folder, "records", `${scheme}.json`), "utf8"))
              const version = yield* startVersion(copy)
              if (place === undefined) return yield* complaintsAboutNotes(version, kept)
              const { locks, parts = {}, ...rest }: Records = kept
              const only = <A>(all: Readonly<Record<string, A>>) => state in all ? { [state]: all[state]! } : {}
              return yield* complaintsAbout(version, yield* place.store, {
                ...rest,
                locks: only(locks),
                parts: only(parts)
              })
            })
            return Effect.runPromise(Effect.scoped(Effect.provide(found, NodeServices.layer))).then((complaints) =>
              assert.match(complaints.join("\n"), complaint)
            )
          })
        )
    )
  }
})
