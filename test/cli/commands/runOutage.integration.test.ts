/** `effect-lock run` while its server is down. */
import { assert, describe, it } from "@effect/vitest"
import { Effect } from "effect"
import { effectLock, inTime, isRunning, run, runsUntil } from "../../support/commandLine.ts"
import { closedPort } from "../../support/servers/closedPort.ts"
import { relayedUrl } from "../../support/servers/relay.ts"
import { urls } from "../../support/servers/urls.ts"
import { until } from "../../support/until.ts"

const cron = ["--at-least-for", "1h", "--outage-budget", "10m", "-E", "0"]
const command = ["nightly", "--", "echo", "ran"]

/** Whether a request has timed out (69) or the lease was lost (79), as a stall causes under a short ttl. */
const hasStalled = ({ code }: { readonly code: number | string }) => code === 69 || code === 79

for (const { isInstalled, scheme, url } of urls.filter(({ scheme }) => scheme === "redis" || scheme === "mysql")) {
  describe.skipIf(!isInstalled)(`run on ${scheme}`, () => {
    it.live("a command runs once a late server has started, and a signal ends its retries", () =>
      Effect.gen(function*() {
        const relay = yield* relayedUrl(yield* url)
        const env = { EFFECT_LOCK_URL: relay.url }
        for (const flags of [["--wait", "10m", "--ttl", "10m"], cron]) {
          relay.refuse()
          const start = effectLock(["run", ...flags, ...command], { env })
          const [patient, stopped] = [yield* start, yield* start]
          yield* until("both have failed to connect", () => patient.stderr() !== "" && stopped.stderr() !== "")
          stopped.signal("SIGTERM")
          assert.deepStrictEqual([yield* stopped.ended, stopped.stdout()], ["SIGTERM", ""], stopped.stderr())
          relay.accept()
          assert.deepStrictEqual([yield* patient.ended, patient.stdout()], [0, "ran\n"], patient.stderr())
        }
        assert.deepInclude(yield* run(["run", ...cron, ...command], { env }), { code: 0, stdout: "", stderr: "" })
      }))

    it.live("the retry of a killed command with -E 0 does the work, and a duplicate of a live one does not", () =>
      Effect.gen(function*() {
        const env = { EFFECT_LOCK_URL: yield* url }
        let ttl = 9
        const { duplicate, retry } = yield* inTime(Effect.gen(function*() {
          const args = ["run", "--at-least-for", "1h", "--ttl", `${ttl}s`, "-E", "0", `crashing-${ttl}`, "--"]
          ttl *= 2
          const first = yield* effectLock([...args, "sh", "-c", "echo $$; exec sleep 600"], { env })
          if (!(yield* runsUntil(first, "it has begun", () => first.stdout().endsWith("\n")))) return undefined
          const duplicate = yield* run([...args, "echo", "ran"], { env })
          // A stall can end the first command's lease, and the duplicate is then right to do the work.
          if (!isRunning(Number(first.stdout())) || hasStalled(duplicate)) return undefined
          first.signal("SIGKILL")
          const retry = yield* run([...args, "echo", "ran"], { env })
          return hasStalled(retry) ? undefined : { duplicate, retry }
        }))
        assert.deepInclude(duplicate, { code: 0, stdout: "" })
        assert.deepInclude(retry, { code: 0, stdout: "ran\n" })
      }))

    it.live("a command gives up after its budget, and suggests one if it has none", () =>
      Effect.gen(function*() {
        const env = { EFFECT_LOCK_URL: `${scheme}://127.0.0.1:${yield* closedPort}/0` }
        for (const flags of ["--at-least-for 20s", "--try --outage-budget 1s", "--ttl 1h --outage-budget 1s"]) {
          const { code, stderr } = yield* run(["run", ...flags.split(" "), ...command], { env })
          assert.strictEqual(code, 69, stderr)
          assert.strictEqual(stderr.includes("add --outage-budget 10s"), !flags.includes("budget"), stderr)
        }
      }))
  })
}
