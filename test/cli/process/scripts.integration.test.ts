/** However a shell script is written and stopped, none of its processes writes after the next holder has started. */
import { assert, describe, it } from "@effect/vitest"
import { Effect, Redacted, Schedule } from "effect"
import { withLock } from "effect-lock"
import * as FromUrl from "effect-lock/fromUrl"
import { effectLock, inTime, program, type Running, runsUntil, start } from "../../support/commandLine.ts"
import { redisServer } from "../../support/servers/RedisServer.ts"
import { relayedUrl } from "../../support/servers/relay.ts"
import { isInstalled } from "../../support/servers/ServerProcess.ts"
import { sized } from "../../support/size.ts"
import { until } from "../../support/until.ts"
import { type ScriptFolder, scriptFolder } from "../scriptFolder.ts"

const scripts: Readonly<Record<string, string>> = {
  "a pipeline": "writer | writer | cat",
  "a background job": "writer & wait",
  "timeout": "timeout 1h writer",
  "set -m": "set -m; writer & writer",
  "xargs -P": "echo 1 2 3 4 | xargs -n 1 -P 2 writer",
  "a trap": "trap 'timeout 1h writer & exit 1' TERM; writer & wait",
  "exec": "exec writer",
  "a nested run": `effect-lock run --ttl "$TTL" inner -- sh -c 'timeout 1h writer; true'`
}
const endings = ["SIGTERM", "SIGKILL", "--at-most-for", "an outage"] as const
const shells = ["dash", "bash"] as const

/** Acquires both keys as the next holder. A surviving writer then writes again, at the latest when it is told to exit. */
const checkNextHolder = (url: string, { finish, journal, note }: ScriptFolder, first: Running) =>
  Effect.gen(function*() {
    for (const key of ["outer", "inner"]) yield* withLock(key, { schedule: Schedule.spaced("20 millis") })
    note("next holder")
    finish()
    first.signal("SIGKILL")
    // Every process of the script shares this output, so it closes only when all have exited.
    yield* first.ended
    assert.strictEqual(journal().at(-1), "next holder", first.stderr())
  }).pipe(Effect.scoped, Effect.provide(FromUrl.layer(Redacted.make(url))))

const checkScript = (shell: string, script: string, ending: typeof endings[number]) =>
  Effect.gen(function*() {
    const server = ending === "an outage" ? yield* redisServer() : undefined
    const relay = server === undefined ? undefined : yield* relayedUrl(server.url)
    let seconds = 1.5
    const { at, first } = yield* inTime(Effect.gen(function*() {
      // A slow machine may need more time to start the script.
      seconds *= 2
      // The last line keeps the shell from replacing itself with the step.
      const at = yield* scriptFolder(`${script}\ntrue`)
      const TTL = relay === undefined ? "1h" : `${seconds}s`
      const limit = ending === "--at-most-for" ? [ending, `${seconds}s`] : []
      const first = yield* effectLock(["run", "--ttl", TTL, ...limit, "outer", "--", shell, "job.sh"], {
        ...at.options,
        env: { ...at.options.env, TTL, ...relay && { EFFECT_LOCK_URL: relay.url } }
      })
      return (yield* runsUntil(first, "the script writes", () => at.journal().length > 0)) ? { at, first } : undefined
    }))
    if (ending === "SIGTERM" || ending === "SIGKILL") first.signal(ending)
    relay?.set({ withholdRequests: true })
    yield* checkNextHolder(server?.url ?? at.options.env.EFFECT_LOCK_URL, at, first)
  })

for (const [row, [name, script]] of Object.entries(scripts).entries()) {
  describe(`a script with ${name}`, () => {
    for (const [column, ending] of endings.entries()) {
      // The sample alternates the shells.
      for (const shell of sized<ReadonlyArray<string>>({ whole: shells, sample: [shells[(row + column) % 2]!] })) {
        it.live.skipIf(!isInstalled(shell) || (ending === "an outage" && !isInstalled("redis-server")))(
          `under ${shell}, ${ending} stops it before the next holder starts`,
          () => checkScript(shell, script, ending),
          { concurrent: true }
        )
      }
    }
  })
}

describe("a command whose pid the watchdog never learns", { concurrent: true }, () => {
  /** Makes the command line signal itself inside its spawn of the script. */
  const signalInSpawn = (signal: string): string =>
    `data:text/javascript,${
      encodeURIComponent(`
        import { ChildProcess } from "node:child_process"
        const { spawn } = ChildProcess.prototype
        ChildProcess.prototype.spawn = function(options) {
          const result = spawn.call(this, options)
          if (options.file === "./job.sh") process.kill(process.pid, "${signal}")
          return result
        }`)
    }`

  for (
    const [signal, script, ...flags] of [
      ["SIGKILL", "timeout 1h writer; true"],
      ["SIGKILL", "exec writer", "--foreground"],
      ["SIGSTOP", "timeout 1h writer; true", "--ttl", "4s"]
    ] as const
  ) {
    it.live(`it is stopped if ${["run", ...flags].join(" ")} gets ${signal} during the spawn`, () =>
      Effect.gen(function*() {
        const at = yield* scriptFolder(script)
        const [node, ...bin] = program
        const args = ["run", "--verbose", ...flags, "outer", "--", "./job.sh"]
        const first = yield* inTime(Effect.gen(function*() {
          const first = yield* start([node, "--import", signalInSpawn(signal), ...bin, ...args], at.options)
          yield* until("it has the lock, or has lost it", () => /starting|lost/.test(first.stderr()))
          return first.stderr().includes("starting") ? first : undefined
        }))
        yield* checkNextHolder(at.options.env.EFFECT_LOCK_URL, at, first)
      }))
  }
})
