/**
 * The latest release runs beside this one, as during a deployment, on every server. Each version has its own
 * process, with the Effect and the drivers that it was released with.
 */
import { NodeServices } from "@effect/platform-node"
import { assert, describe, it } from "@effect/vitest"
import { Effect, Fiber } from "effect"
import { dialectOf } from "../../src/backends/sql/pool/client.ts"
import * as Schema from "../../src/backends/sql/table/schema.ts"
import { isTried, recordStores } from "../support/released/recordStores.ts"
import { databaseOf } from "../support/released/stores.ts"
import { later } from "../support/released/tables.ts"
import { latest, present, startVersion, type Version } from "../support/released/versions.ts"
import { kubernetesServer } from "../support/servers/KubernetesServer.ts"
import { oncePerFile } from "../support/servers/oncePerFile.ts"
import { redisCluster } from "../support/servers/RedisCluster.ts"
import { isInstalled } from "../support/servers/ServerProcess.ts"
import { type ServerUrl, urls } from "../support/servers/urls.ts"
import { handles, jobs, leaders } from "./asyncScenarios.ts"
import { complaintsAboutGuarded } from "./guardRecords.ts"
import {
  breaks,
  excludes,
  keyOf,
  longEnough,
  type Named,
  type Scenario,
  shares,
  ticks,
  tokensGrow
} from "./scenarios.ts"

interface Testbed {
  readonly scheme: string
  readonly isInstalled: boolean
  readonly url: Effect.Effect<string>
  readonly ttl: number
}

const testbedOf = (testbed: Omit<ServerUrl, "backend">): Testbed => ({
  ...testbed,
  url: oncePerFile(testbed.url),
  ttl: testbed.scheme === "gs" ? 10_000 : 6000
})

/**
 * Creates the servers of one test file: those for exclusive locks, and those for permits and read locks. Two files can
 * share this module in one process, so servers at its top level would end with the first file.
 */
const testbedsOfFile = () => {
  const common = [
    ...urls.filter(({ scheme }) => scheme !== "redis+sentinel" && scheme !== "k8s"),
    { scheme: "k8s", isInstalled: true, url: Effect.map(kubernetesServer(), ({ url }) => url) }
  ].map(testbedOf)
  const stores = recordStores.filter(({ server }) => isTried(server)).map(({ isInstalled, scheme, server }) =>
    testbedOf({ scheme, isInstalled, url: Effect.map(server.start, ({ port }) => server.url(port)) })
  )
  const sharing = common
    .filter(({ scheme }) => ["redis", "sqlite", "postgres", "mysql"].includes(scheme))
    .flatMap((testbed) => testbed.scheme === "postgres" ? [testbed, withPolling(testbed)] : [testbed])
  const cluster = testbedOf({
    scheme: "redis+cluster",
    isInstalled: isInstalled("redis-server"),
    url: Effect.map(redisCluster, ({ url }) => url)
  })
  return { forLocks: [...common, ...stores], forParts: [...sharing, ...stores, cluster] }
}

const withPolling = (postgres: Testbed): Testbed => ({
  ...postgres,
  scheme: "postgres-polling",
  url: Effect.map(postgres.url, (url) => url.replace("listen", "poll&namespace=polling"))
})

const part = { permits: 2, limit: 3 }

/** Async code has no requests of its own, so two servers are enough for it. */
const isTriedAsync = ({ scheme }: Testbed): boolean => scheme === "redis" || scheme === "postgres"

const isDatabase = ({ scheme }: Testbed): boolean => ["sqlite", "postgres", "mysql"].includes(scheme)

const isOfNpmTest = (scheme: string): boolean => ["redis", "postgres", "postgres-polling"].includes(scheme)

const startBoth = (oldVersion: string, folder: string) =>
  Effect.all(
    // The names go into the keys, which keeps the scenarios of several released versions apart.
    ([[oldVersion, folder], [`this version beside ${oldVersion}`, present]] as const).map(([name, folder]) =>
      Effect.map(startVersion(folder), (version): Named => ({ ...version, name }))
    ),
    { concurrency: 2 }
  ).pipe(Effect.provide(NodeServices.layer))

const loadDrivers = (testbeds: ReadonlyArray<Testbed>) => (versions: ReadonlyArray<Version>) =>
  Effect.forEach(
    testbeds.filter(({ isInstalled }) => isInstalled),
    (testbed) => Effect.flatMap(testbed.url, (url) => Effect.forEach(versions, ({ send }) => send("can", { url }))),
    { concurrency: "unbounded", discard: true }
  )

/** Adds a column of a later version to the table while both versions use it. */
const grow = ({ ttl, url }: Parameters<Scenario>[0]) => {
  const open = databaseOf(url)
  if (open === undefined) return Effect.void
  const migrated = Effect.flatMap(
    open,
    (sql) => Schema.migrate(sql, dialectOf(sql)!, { schema: undefined, name: "effect_lock" }, { later: [later] })
  )
  return Effect.delay(Effect.scoped(migrated), ttl / 2)
}

const [oldVersion, folder] = latest

/** Registers the tests on some of the servers. */
export const testMixedVersions = (servers: "Redis and PostgreSQL" | "the others"): void => {
  const isChosen = ({ scheme }: Testbed) => isOfNpmTest(scheme) === (servers === "Redis and PostgreSQL")
  const { forLocks, forParts } = testbedsOfFile()
  const [testbeds, shared] = [forLocks.filter(isChosen), forParts.filter(isChosen)]
  // A process renews nothing while it loads a driver, so both load all of them before they take a lock.
  const versions = oncePerFile(Effect.tap(startBoth(oldVersion, folder), loadDrivers([...testbeds, ...shared])))

  describe(`${oldVersion} and this version`, { concurrent: true }, () => {
    /** The locks that a process of each version took on every server before it was killed. */
    const killed = oncePerFile(Effect.gen(function*() {
      const victims = yield* startBoth(oldVersion, folder)
      const all = [
        ...testbeds.map((testbed) => ({ testbed, part: undefined })),
        ...shared.map((testbed) => ({ testbed, part }))
      ]
      const takes = all.filter(({ testbed }) => testbed.isInstalled).flatMap(({ part, testbed: { ttl, url } }) =>
        victims.map((victim) =>
          Effect.gen(function*() {
            const at = { url: yield* url, key: keyOf(`left by ${victim.name}`, part), part }
            return { ...at, victim, taken: yield* victim.send("take", { ...at, ttl, wait: longEnough }) }
          })
        )
      )
      const left = yield* Effect.all(takes, { concurrency: "unbounded" })
      yield* Effect.forEach(victims, ({ kill }) => kill)
      return left
    }))

    /** Runs each scenario in both directions, and lets each version take over from the other's killed process. */
    const play = (
      at: Parameters<Scenario>[0],
      [one, other]: ReadonlyArray<Named>,
      scenarios: ReadonlyArray<Scenario>
    ) =>
      Effect.gen(function*() {
        const played = scenarios.flatMap((scenario) => [scenario(at, one!, other!), scenario(at, other!, one!)])
        const left = (yield* killed).filter(({ part, url }) => url === at.url && part === at.part)
        const follows = left.map(({ key, taken, victim }) => {
          const successor = victim.name === one!.name ? other! : one!
          const after = successor.send("take", { ...at, key, wait: longEnough })
          return Effect.map(after, (after) => tokensGrow(victim, taken, successor, after))
        })
        const growing = yield* Effect.forkScoped(at.part === undefined ? grow(at) : Effect.void)
        const complaints = yield* Effect.all([...played, ...follows], { concurrency: "unbounded" })
        yield* Fiber.join(growing)
        assert.deepStrictEqual(complaints.flat(), [])
      })

    for (const { isInstalled, scheme, ttl, url } of testbeds) {
      it.live.skipIf(!isInstalled)(
        `on ${scheme}, each version excludes the other and takes over from it`,
        () =>
          Effect.gen(function*() {
            yield* play({ url: yield* url, ttl }, yield* versions, [excludes, breaks])
          })
      )
    }

    for (const { ttl, url } of testbeds.filter(({ scheme }) => scheme === "file")) {
      it.live("on files, each version excludes the other and takes over from it when this version uses blocking calls", () =>
        Effect.gen(function*() {
          const [at, [old, ours]] = [{ url: `${yield* url}&namespace=blocking`, ttl }, yield* versions]
          const blocking: Named = {
            ...ours!,
            send: (name, request) => ours!.send(name, { ...request, url: `${at.url}&blocking=true` })
          }
          yield* play(at, [old!, blocking], [excludes, breaks])
        }))
    }

    for (const { isInstalled, url } of testbeds.filter(({ scheme }) => scheme === "redis")) {
      it.live.skipIf(!isInstalled)(
        "on redis, each version's async code respects the other's lock",
        () =>
          Effect.gen(function*() {
            const both = yield* versions
            for (const [one, other] of [both, both.toReversed()]) {
              const at = { url: yield* url, key: `tried by async code of ${other!.name}` }
              yield* one!.send("take", { ...at, ttl: longEnough, wait: longEnough })
              assert.isFalse(yield* other!.send("tryAsync", at))
              yield* one!.send("give", at)
              assert.isTrue(yield* other!.send("tryAsync", at))
            }
          })
      )
    }

    for (const { isInstalled, scheme, ttl, url } of testbeds.filter(isTriedAsync)) {
      it.live.skipIf(!isInstalled)(
        `on ${scheme}, the async handles, leaders and jobs of each version exclude and follow the other's`,
        () =>
          Effect.gen(function*() {
            const [at, [one, other]] = [{ url: yield* url, ttl }, yield* versions]
            const played = [handles, leaders, jobs].flatMap((
              each
            ) => [each(at, one!, other!), each(at, other!, one!)])
            assert.deepStrictEqual((yield* Effect.all(played, { concurrency: "unbounded" })).flat(), [])
          })
      )
    }

    for (const { isInstalled, scheme, url } of testbeds.filter(isDatabase)) {
      it.live.skipIf(!isInstalled)(
        `on ${scheme}, each version refuses an earlier holder after the other's assertHeld`,
        () =>
          Effect.gen(function*() {
            const both = yield* versions
            for (const [one, other] of [both, both.toReversed()]) {
              const at = { url: yield* url, key: `guarded by ${one!.name}` }
              const holder = yield* one!.send("guardAfterHandOver", at)
              assert.deepStrictEqual(yield* complaintsAboutGuarded(other!, at, holder), [])
            }
          })
      )
    }

    for (const { isInstalled, scheme, ttl, url } of shared) {
      it.live.skipIf(!isInstalled)(
        `on ${scheme}, each version counts the other's permits and readers`,
        () =>
          Effect.gen(function*() {
            yield* play({ url: yield* url, ttl, part }, yield* versions, [excludes, breaks, shares])
          })
      )
    }

    for (const { isInstalled, scheme, ttl, url } of testbeds) {
      it.live.skipIf(!isInstalled)(
        `on ${scheme}, the two versions run a job's tick once between them`,
        () =>
          Effect.gen(function*() {
            const [at, [one, other]] = [{ url: yield* url, ttl }, yield* versions]
            const scenarios = (["finish", "stop"] as const).map((how) => ticks(how)(at, one!, other!))
            assert.deepStrictEqual((yield* Effect.all(scenarios, { concurrency: 2 })).flat(), [])
          })
      )
    }
  })
}
