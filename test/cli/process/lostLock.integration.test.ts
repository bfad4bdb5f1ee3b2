/**
 * The command ends before another gets its lock, whatever happens to the command line, its watchdog and the server.
 */
import { NodeServices } from "@effect/platform-node"
import { assert, describe, it } from "@effect/vitest"
import { Effect, Fiber, Layer, Schedule } from "effect"
import { withLock } from "effect-lock"
import * as File from "effect-lock/layers/File"
import * as Sql from "effect-lock/layers/Sql"
import { spawn } from "node:child_process"
import { existsSync, readFileSync, statSync } from "node:fs"
import * as path from "node:path"
import { on, postgresClient } from "../../support/backends/sqlClients.ts"
import {
  childrenOf,
  effectLock,
  files,
  folder,
  inTime,
  isRunning,
  run,
  type Running,
  runsUntil
} from "../../support/commandLine.ts"
import { immediately } from "../../support/immediately.ts"
import { hasPostgres, postgresServer } from "../../support/servers/PostgresServer.ts"
import { redisServer } from "../../support/servers/RedisServer.ts"
import { relayedUrl } from "../../support/servers/relay.ts"
import { isInstalled } from "../../support/servers/ServerProcess.ts"
import { sized } from "../../support/size.ts"
import { until } from "../../support/until.ts"

const whole = sized<typeof it.live | (() => void)>({ whole: it.live, sample: () => {} })

const worker = (log: string, ...words: ReadonlyArray<string>) => [
  "--",
  process.execPath,
  path.join(import.meta.dirname, "../worker.ts"),
  log,
  ...words
]

const size = (log: string) => existsSync(log) ? statSync(log).size : 0
const times = (log: string) => readFileSync(log, "utf8").trimEnd().split("\n").map(Number)

/** One command works and another waits. After `happens` to the first, the two must never work at the same time. */
const checkSuccession = (
  env: Readonly<Record<string, string>>,
  happens: (first: Running) => Effect.Effect<unknown>,
  words: ReadonlyArray<string> = ["ignore-sigterm"]
) =>
  Effect.scoped(Effect.gen(function*() {
    const { first, one, second, two } = yield* inTime(Effect.gen(function*() {
      const at = yield* folder
      const [one, two] = [`${at}/one`, `${at}/two`]
      const first = yield* effectLock(["run", "--ttl", "3s", "a", ...worker(one, ...words)], { env })
      if (!(yield* runsUntil(first, "the first one works", () => size(one) > 0))) return undefined
      const second = yield* effectLock(["run", "--verbose", "a", ...worker(two, "100")], { env })
      const isReady = yield* runsUntil(first, "the second one waits", () => second.stderr().includes("waiting"))
      return isReady ? { first, one, second, two } : undefined
    }))
    yield* happens(first)
    assert.strictEqual(yield* second.ended, 0, second.stderr())
    const [last = 0, next = 0] = [times(one).at(-1), times(two)[0]]
    assert.isBelow(last, next, `the first one worked ${last - next} ms longer`)
    return first
  }))

const signal = (name: NodeJS.Signals) => (first: Running) => Effect.sync(() => first.signal(name))

describe.skipIf(!isInstalled("redis-server"))("a lost lock on Redis", { concurrent: true }, () => {
  const redis = Effect.map(redisServer(), (server) => ({ server, env: { EFFECT_LOCK_URL: server.url } }))

  it.live("the command of a drained lock gets one SIGTERM, because many programs take a second as an order to quit", () =>
    Effect.gen(function*() {
      const { env, server } = yield* redis
      // With a nearer server, the kernel could merge two signals into one.
      const { url } = yield* relayedUrl(server.url, { distance: 50 })
      const script = `process.on("SIGTERM", () => console.log("SIGTERM"))
        console.log(process.env.EFFECT_LOCK_OWNER_ID)
        setInterval(() => {}, 1000)`
      const args = ["run", "--ttl", "15s", "--grace", "2s", "a", "--", process.execPath, "-e", script]
      const holder = yield* effectLock(args, { env: { EFFECT_LOCK_URL: url } })
      yield* until("the command runs", () => holder.stdout().includes("\n"))
      const ownerId = holder.stdout().trim()
      assert.strictEqual((yield* run(["break", "a", ownerId], { env })).code, 0)
      yield* holder.ended
      assert.strictEqual(holder.stdout(), `${ownerId}\nSIGTERM\n`)
    }))

  for (const name of ["SIGKILL", "SIGSTOP"] as const) {
    it.live(`the command ends before the next one starts if the command line gets ${name}`, () =>
      Effect.gen(function*() {
        const { server } = yield* redis
        // Side by side, each with its own lock.
        yield* Effect.forEach(
          Array.from({ length: sized({ whole: 20, sample: 1 }) }, (_, round) => `round-${round}`),
          (EFFECT_LOCK_NAMESPACE) =>
            checkSuccession({ EFFECT_LOCK_URL: server.url, EFFECT_LOCK_NAMESPACE }, signal(name)),
          { concurrency: 4 }
        )
      }))
  }

  whole("the command is stopped with a message if the watchdog is killed", () =>
    Effect.gen(function*() {
      const { env } = yield* redis
      const first = yield* checkSuccession(
        env,
        ({ pid }) =>
          Effect.sync(() => childrenOf(pid, /watchdog\.mjs/).forEach((watchdog) => process.kill(watchdog, "SIGKILL")))
      )
      assert.strictEqual(yield* first.ended, 79)
      assert.match(first.stderr(), /watchdog process was killed; .*node was stopped/)
    }))

  for (const words of [["ignore-sigterm"], []]) {
    whole(
      `the command ends before the next one starts if the server hangs and it ${
        words[0] === "ignore-sigterm" ? "ignores" : "obeys"
      } SIGTERM`,
      () =>
        Effect.gen(function*() {
          const { env, server } = yield* redis
          const first = yield* checkSuccession(env, (first) =>
            Effect.gen(function*() {
              yield* server.signal("SIGSTOP")
              assert.strictEqual(yield* first.ended, 79)
              yield* server.signal("SIGCONT")
            }), words)
          assert.match(first.stderr(), /could not be renewed in time; .*node was stopped/)
        })
    )
  }

  whole("a command that waited for its lock runs to its end", () =>
    Effect.gen(function*() {
      const { env } = yield* redis
      const first = yield* effectLock(["run", "a", "--", "sh", "-c", "echo here; read line"], { env })
      yield* until("the first one runs", () => first.stdout() !== "")
      const second = yield* effectLock(["run", "--verbose", "a", "--", "sleep", "4"], { env })
      yield* until("the second one waits", () => second.stderr().includes("waiting"))
      first.write("end\n")
      assert.strictEqual(yield* first.ended, 0)
      assert.strictEqual(yield* second.ended, 0, second.stderr())
    }))

  it.live("the command is stopped if the server loses its data", () =>
    Effect.gen(function*() {
      const { env, server } = yield* redis
      const first = yield* inTime(Effect.gen(function*() {
        const log = `${yield* folder}/log`
        const first = yield* effectLock(["run", "--ttl", "3s", "a", ...worker(log, "ignore-sigterm")], { env })
        if (!(yield* runsUntil(first, "it works", () => size(log) > 0))) return undefined
        yield* server.kill
        yield* server.start
        yield* first.ended
        // If the restart takes longer than the ttl, the lease expires before the server can report the loss.
        return first.stderr().includes("could not be renewed in time") ? undefined : first
      }))
      assert.strictEqual(yield* first.ended, 79)
      assert.match(first.stderr(), /lock "a" was lost; .*node was stopped\n$/)
    }))
})

if (sized({ whole: hasPostgres, sample: false })) {
  describe("a lost lock on PostgreSQL", () => {
    it.live("the command ends before the next one starts if the command line gets SIGKILL", () =>
      Effect.gen(function*() {
        const { port } = yield* postgresServer()
        yield* Effect.scoped(Effect.flatMap(postgresClient(port), (client) => on(client)(Sql.migrate())))
        const EFFECT_LOCK_URL = `postgres://postgres@127.0.0.1:${port}/postgres`
        yield* Effect.forEach(
          ["a", "b", "c"],
          (EFFECT_LOCK_NAMESPACE) => checkSuccession({ EFFECT_LOCK_URL, EFFECT_LOCK_NAMESPACE }, signal("SIGKILL"))
        )
      }))
  })
}

describe("a lost lock on files", { concurrent: true }, () => {
  // In each case the watchdog stops the command.
  for (const name of sized({ whole: ["SIGSTOP", "SIGKILL", "SIGQUIT"], sample: ["SIGSTOP"] } as const)) {
    it.live(`the command ends before the next one starts if the command line gets ${name}`, () =>
      Effect.flatMap(files, (env) => checkSuccession(env, signal(name))))
  }
})

describe("a command line that is stopped with Ctrl-Z for longer than its ttl", { concurrent: true }, () => {
  it.live("the command is killed, and the command line exits with 79 when it resumes", () =>
    Effect.gen(function*() {
      const env = yield* files
      const first = yield* inTime(Effect.gen(function*() {
        const first = yield* effectLock(["run", "--ttl", "2s", "a", "--", "sh", "-c", "echo $$; exec sleep 600"], {
          env
        })
        return (yield* runsUntil(first, "it works", () => first.stdout().endsWith("\n"))) ? first : undefined
      }))
      first.signal("SIGTSTP")
      assert.strictEqual((yield* run(["run", "a", "--", "true"], { env })).code, 0)
      assert.isFalse(isRunning(Number(first.stdout())))
      first.signal("SIGCONT")
      assert.strictEqual(yield* first.ended, 79)
    }))
})

describe("the file lock of a killed command line", () => {
  it.live("the lock stays held until the watchdog has ended the command, however long that takes", () =>
    Effect.gen(function*() {
      const env = yield* files
      const log = `${yield* folder}/log`
      const first = yield* effectLock(["run", "--ttl", "1h", "a", ...worker(log, "ignore-sigterm")], { env })
      yield* until("it works", () => size(log) > 0)
      const watchdogs = childrenOf(first.pid, /watchdog\.mjs/)
      assert.lengthOf(watchdogs, 1)
      watchdogs.forEach((watchdog) => process.kill(watchdog, "SIGSTOP"))
      first.signal("SIGKILL")
      yield* until("the command line is dead", () => !isRunning(first.pid))
      // The command still runs, so the lock must stay held.
      assert.strictEqual((yield* run(["run", "--try", "a", "--", "true"], { env })).code, 75)
      watchdogs.forEach((watchdog) => process.kill(watchdog, "SIGCONT"))
      assert.strictEqual((yield* run(["run", "a", "--", "true"], { env })).code, 0)
      const written = size(log)
      yield* Effect.sleep("100 millis")
      assert.strictEqual(size(log), written)
    }))

  // It runs alone, because its load would expire the short leases of the other tests.
  it.live(
    "a waiter that polls each millisecond under load gets the lock only after the command ends",
    () =>
      Effect.gen(function*() {
        const rounds = sized({ whole: 25, sample: 2 })
        yield* Effect.acquireRelease(
          Effect.sync(() => Array.from({ length: 8 }, () => spawn("sh", ["-c", "while :; do :; done"]))),
          (loops) => Effect.sync(() => loops.forEach((loop) => loop.kill("SIGKILL")))
        )
        const env = yield* files
        const at = yield* folder
        for (let round = 0; round < rounds; round++) {
          const log = `${at}/${round}`
          const key = `k${round}`
          const first = yield* effectLock(["run", key, ...worker(log, "ignore-sigterm")], { env })
          yield* until("it works", () => size(log) > 0)
          const granted = yield* withLock(key, { schedule: Schedule.spaced("1 millis") }).pipe(
            Effect.map(() => Number(process.hrtime.bigint()) / 1e6),
            Effect.scoped,
            Effect.provide(
              Layer.provide(
                File.layer({ directory: env.EFFECT_LOCK_URL.slice("file://".length) }),
                NodeServices.layer
              )
            ),
            Effect.forkScoped(immediately)
          )
          yield* Effect.sleep("300 millis")
          first.signal("SIGKILL")
          const grantedAt = yield* Fiber.join(granted)
          assert.isBelow(times(log).at(-1) ?? 0, grantedAt)
        }
      }),
    1_200_000
  )
})
