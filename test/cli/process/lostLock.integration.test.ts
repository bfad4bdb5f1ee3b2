/**
 * The command ends before another gets its lock, whatever happens to the command line, its watchdog and the server.
 */
import { NodeServices } from "@effect/platform-node"
import { assert, describe, it } from "@effect/vitest"
import { Effect, Fiber, Layer, Schedule } from "effect"
import { withLock } from "effect-lock"
import * as File from "effect-lock/layers/File"
import { execFileSync, spawn } from "node:child_process"
import { childrenOf, effectLock, files, folder, inTime, isRunning, run, runsUntil } from "../../support/commandLine.ts"
import { immediately } from "../../support/immediately.ts"
import { redisServer } from "../../support/servers/RedisServer.ts"
import { relayedUrl } from "../../support/servers/relay.ts"
import { isInstalled } from "../../support/servers/ServerProcess.ts"
import { sized } from "../../support/size.ts"
import { until } from "../../support/until.ts"
import { scriptFolder } from "../scriptFolder.ts"
import { checkSuccession, signal, size, times, worker } from "./succession.ts"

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

  it.live.each(
    [
      ["a success", [], 0, 79],
      ["a success with a cooldown", ["--at-least-for", "1h"], 0, 79],
      ["a failure", [], 3, 3]
    ] as const
  )("a release that finds the lock gone is reported after %s", ([, flags, own, expected]) =>
    Effect.gen(function*() {
      const { env, server } = yield* redis
      const script = `echo here; read line; exit ${own}`
      const first = yield* effectLock(["run", "--ttl", "1h", ...flags, "a", "--", "sh", "-c", script], { env })
      yield* until("the command runs", () => first.stdout() !== "")
      execFileSync("redis-cli", ["-u", server.url, "flushdb"])
      assert.strictEqual((yield* run(["run", "--try", "a", "--", "true"], { env })).code, 0)
      first.write("\n")
      assert.strictEqual(yield* first.ended, expected, first.stderr())
      assert.include(first.stderr(), "may have overlapped")
      assert.strictEqual(first.stderr().includes("the command had already finished"), own === 0)
    }))

  it.live.each(["in an outage", "after a break"])(
    "%s, a child is spared while the command shuts down",
    (when) =>
      Effect.gen(function*() {
        const { first, journal } = yield* inTime(Effect.gen(function*() {
          const { server } = yield* redis
          const relay = when === "in an outage" ? yield* relayedUrl(server.url) : undefined
          const { journal, options } = yield* scriptFolder(
            "echo $EFFECT_LOCK_OWNER_ID; trap 'sleep 0.2; echo exits >> journal; exit' TERM; writer & wait"
          )
          // The child is spared for half of the grace period, which must outlast a stall.
          const flags = ["--url", relay?.url ?? server.url, "--ttl", "48s", "--grace", "12s"]
          const first = yield* effectLock(["run", ...flags, "a", "--", "./job.sh"], options)
          // The journal can show a line before this process has read the owner id from the pipe.
          yield* until("the child writes", () => journal().length > 0 && first.stdout().endsWith("\n"))
          if (relay !== undefined) relay.set({ withholdRequests: true })
          else assert.strictEqual((yield* run(["break", "--url", server.url, "a", first.stdout().trim()])).code, 0)
          yield* first.ended
          // After a break there is no grace period, unless the server confirms the holder within half a second.
          const wasKilledAtOnce = relay === undefined && !journal().includes("stopped")
          return wasKilledAtOnce ? undefined : { first, journal }
        }))
        assert.strictEqual(yield* first.ended, 79)
        assert.deepStrictEqual(journal().filter((line) => line !== "write"), ["exits", "stopped"])
      })
  )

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
