/** The command that moves locks out of an application's SQLite file, as the page gives it. */
import { assert, describe, it } from "@effect/vitest"
import { Effect, Schedule } from "effect"
import { Job } from "effect-lock"
import * as FromUrl from "effect-lock/fromUrl"
import { run } from "../../../support/commandLine.ts"
import { until } from "../../../support/until.ts"
import { blockWith, lacksAny, shell, temporaryFolder } from "./terminal.ts"

const urlOf = (folder: string, file: string): FromUrl.LockUrl => `sqlite://${folder}/${file}?migrate=true`

const yearly = Schedule.cron(`0 0 1 ${(new Date().getUTCMonth() + 6) % 12 + 1} *`, "UTC")

const file = "app.db"

describe.skipIf(lacksAny("sqlite3"))("moving the locks to a SQLite file of their own", () => {
  it.live("the page's command keeps a persistent lock and a job's pause", () =>
    Effect.gen(function*() {
      const folder = yield* temporaryFolder
      const codeIn = (file: string, ...args: ReadonlyArray<string>) =>
        Effect.map(run(args, { env: { EFFECT_LOCK_URL: urlOf(folder, file) } }), ({ code }) => code)
      const acquire = (file: string, owner: string) =>
        codeIn(file, "acquire", "deploy", "--owner", owner, "--ttl", "1h", "--try")
      assert.strictEqual(yield* acquire(file, "first"), 0)
      yield* Job.schedule(Effect.void, "report", yearly, { atMostFor: "1 minute" }).pipe(
        Effect.raceFirst(until("the job has a record", Effect.map(Job.list(), (jobs) => jobs.length > 0))),
        Effect.provide(FromUrl.layer(urlOf(folder, file)))
      )
      assert.strictEqual(yield* codeIn(file, "pause", "report", "--for", "1h"), 0)

      const command = blockWith("docs/backends/sql.md", "sqlite3 app.db")
      yield* shell(folder)(command)
      const target = command.split(" ").at(-1)!
      assert.notStrictEqual(target, file)
      assert.strictEqual(yield* acquire(target, "second"), 75)
      assert.strictEqual(yield* codeIn(target, "resume", "report"), 0)
    }))
})
