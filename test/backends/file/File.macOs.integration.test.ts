/** Real processes share file locks on a simulated macOS. */
import { NodeServices } from "@effect/platform-node"
import { assert, describe, it } from "@effect/vitest"
import { Effect } from "effect"
import { childrenOf, folder, isRunning, killAtEnd, program, start } from "../../support/commandLine.ts"
import { present, startVersion, type Version } from "../../support/released/versions.ts"
import { oncePerFile } from "../../support/servers/oncePerFile.ts"
import { onMac, type SimulatedMac } from "../../support/simulatedMac.ts"
import { until } from "../../support/until.ts"

const [key, ttl] = ["k", 600_000]

const freshUrl = Effect.map(folder, (at) => `file://${at}/locks`)
const startOn = (mac?: SimulatedMac) => Effect.provide(startVersion(present, onMac(mac)), NodeServices.layer)
const attempt = ({ send }: Version, url: string, ownerId: string) =>
  send("verb", { url, key, verb: "tryAcquire", ownerId, ttl })

describe("file locks on macOS", () => {
  const rival = oncePerFile(startOn())
  const rivalGets = (url: string) =>
    Effect.map(Effect.flatMap(rival, (version) => attempt(version, url, "rival")), ({ said }) => said === "Acquired")

  it.live("a running or paused holder keeps its lock, and a killed one loses it at the first attempt", () =>
    Effect.gen(function*() {
      const [url, holder] = [yield* freshUrl, yield* startOn()]
      const { handle = "" } = yield* attempt(holder, url, "holder")
      assert.isFalse(yield* rivalGets(url))
      process.kill(holder.pid, "SIGSTOP")
      assert.isFalse(yield* rivalGets(url))
      process.kill(holder.pid, "SIGCONT")
      const renewal = yield* holder.send("verb", { url, key, verb: "renew", ownerId: "holder", ttl, handle })
      assert.strictEqual(renewal.said, "Renewed")
      yield* holder.kill
      assert.isTrue(yield* rivalGets(url))
    }))

  it.live("a cooldown outlasts its process", () =>
    Effect.gen(function*() {
      const [url, holder] = [yield* freshUrl, yield* startOn()]
      const { handle = "" } = yield* attempt(holder, url, "holder")
      yield* holder.send("verb", { url, key, verb: "release", ownerId: "holder", handle, closedFor: ttl })
      yield* holder.kill
      assert.isFalse(yield* rivalGets(url))
    }))

  // The holder is killed, because the pid of a live holder on another system would be unused here too.
  it.live.each<SimulatedMac>([{ host: "desktop.local" }, { bootTime: 1_700_000_001 }, { platform: "linux" }])(
    "an unused pid does not free the lock of another system: %j",
    (system) =>
      Effect.gen(function*() {
        const [url, holder] = [yield* freshUrl, yield* startOn(system)]
        assert.strictEqual((yield* attempt(holder, url, "holder")).said, "Acquired")
        yield* holder.kill
        assert.isFalse(yield* rivalGets(url))
      })
  )

  it.live("a command keeps its lock after effect-lock run and its watchdog are killed", () =>
    Effect.gen(function*() {
      const url = yield* freshUrl
      const args = ["run", "--ttl", "10m", key, "--", "sh", "-c", "echo $$; exec sleep 600"]
      const wrapper = yield* start([program[0], ...onMac(), program[1]!, ...args], { env: { EFFECT_LOCK_URL: url } })
      yield* until("the command runs", () => wrapper.stdout().endsWith("\n"))
      const command = Number(wrapper.stdout())
      yield* killAtEnd(command)
      // Pause the wrapper first, or it would stop the command when the watchdog dies.
      wrapper.signal("SIGSTOP")
      const [watchdog] = childrenOf(wrapper.pid, /watchdog\.mjs/)
      for (const pid of [watchdog!, wrapper.pid]) process.kill(pid, "SIGKILL")
      yield* until("both have ended", () => ![watchdog!, wrapper.pid].some(isRunning))
      assert.isFalse(yield* rivalGets(url))
      assert.isTrue(isRunning(command))
    }))
})
