import { defineConfig } from "vitest/config"

// Maps the package's own name, in tests, to src instead of dist.
const source = "effect-lock-source"
// Vite's own conditions for servers, after ours. Not "module": it leads to builds of the AWS SDK that Node can't load.
const conditions = [source, "node", "development|production"]

// What counts bytes, descriptors, requests or metrics of its process, or loads changed copies of the sources: in one of its own.
const alone = [
  "test/Lock/Lock.load.test.ts",
  "test/backends/gcs/Gcs.sockets.integration.test.ts",
  "test/stress/leaks/**/*.test.ts",
  "test/stress/simulation/**/*.test.ts",
  "test/Lock/telemetry/**/*.test.ts",
  "test/stress/torture/**/*.test.ts"
]
// Long runs that `npm test` leaves out unless it is given their names. Each subject keeps shorter tests there.
const long = process.env.EFFECT_LOCK_SHORT !== "1" ? [] : ["**/*.full.test.ts"]
const all = ["test/**/*.test.ts"]

// The driver's version before: all that a lock on Redis does, but what that driver keeps to itself about a server that
// turns it away. A sample in `npm test`.
const driver5 = process.env.EFFECT_LOCK_FULL === "1"
  ? {
    include: ["test/backends/redis/*.test.ts"],
    exclude: ["**/Redis.connectionErrors.integration.test.ts", "**/EffectRedis.*"]
  }
  : { include: ["test/backends/redis/Redis.integration.test.ts", "test/backends/redis/client.integration.test.ts"] }

export default defineConfig({
  resolve: { conditions },
  ssr: { resolve: { conditions } },
  test: {
    projects: [
      { extends: true, test: { name: "alone", include: alone, exclude: long } },
      // Loading what most files load anyway took a fifth of all time.
      { extends: true, test: { name: "shared", include: all, exclude: [...alone, ...long], isolate: false } },
      {
        extends: true,
        resolve: { alias: { ioredis: "ioredis5" } },
        test: { name: "ioredis 5", ...driver5, isolate: false }
      }
    ],
    pool: "forks",
    // One more than the cores of a small machine: many files wait for servers most of their time.
    maxWorkers: 3,
    // Of tests that say they may run side by side; they mostly wait for servers.
    maxConcurrency: 12,
    // What is not bundled by vitest is resolved by Node itself.
    execArgv: [`--conditions=${source}`],
    // For what hangs, not for what is slow: other load may leave a tenth of the cores.
    testTimeout: 300_000,
    hookTimeout: 300_000,
    // The last lines of a run show only an assertion's message, so it must hold the values.
    chaiConfig: { truncateThreshold: 1000 },
    passWithNoTests: false,
    dangerouslyIgnoreUnhandledErrors: false
  }
})
