/** The command that moves locks out of an application's SQLite file, as the pages give it. */
import { assert, describe, it } from "@effect/vitest"
import { Effect, Schedule } from "effect"
import { Job } from "effect-lock"
import * as FromUrl from "effect-lock/fromUrl"
import { run } from "../../../support/commandLine.ts"
import { until } from "../../../support/until.ts"
import { blockWith, lacksAny, shell, temporaryFolder } from "./terminal.ts"

const urlOf = (folder: string, file: string, table: string): FromUrl.LockUrl =>
  `sqlite://${folder}/${encodeURIComponent(file)}?migrate=true&table=${encodeURIComponent(table)}`

const yearly = Schedule.cron(`0 0 1 ${(new Date().getUTCMonth() + 6) % 12 + 1} *`, "UTC")

const pagesCommand = () => Effect.succeed(blockWith("docs/backends/sql.md", "sqlite3 app.db"))

const upgradeSteps = Effect.fnUntraced(function*(folder: string) {
  assert.strictEqual(yield* shell(folder)(blockWith("docs/upgrading.md", "integrity_check")), "ok\n")
  return blockWith("docs/upgrading.md", ".dump")
})

describe.skipIf(lacksAny("sqlite3"))("moving the locks to a SQLite file of their own", () => {
  const cases = [
    ["the page", pagesCommand, "app.db", "effect_lock"],
    ["the upgrade notes", upgradeSteps, "app.db", "effect_lock"]
  ] as const
  for (const [source, commandOf, file, table] of cases) {
    it.live(`the command of ${source} keeps a persistent lock and a job's pause, in ${table} of ${file}`, () =>
      Effect.gen(function*() {
        const folder = yield* temporaryFolder
        const codeIn = (file: string, ...args: ReadonlyArray<string>) =>
          Effect.map(run(args, { env: { EFFECT_LOCK_URL: urlOf(folder, file, table) } }), ({ code }) => code)
        const acquire = (file: string, owner: string) =>
          codeIn(file, "acquire", "deploy", "--owner", owner, "--ttl", "1h", "--try")
        assert.strictEqual(yield* acquire(file, "first"), 0)
        yield* Job.schedule(Effect.void, "report", yearly, { atMostFor: "1 minute" }).pipe(
          Effect.raceFirst(until("the job has a record", Effect.map(Job.list(), (jobs) => jobs.length > 0))),
          Effect.provide(FromUrl.layer(urlOf(folder, file, table)))
        )
        assert.strictEqual(yield* codeIn(file, "pause", "report", "--for", "1h"), 0)

        const command = yield* commandOf(folder)
        yield* shell(folder)(command)
        const target = command.split(" ").at(-1)!
        assert.notStrictEqual(target, file)
        assert.strictEqual(yield* acquire(target, "second"), 75)
        assert.strictEqual(yield* codeIn(target, "resume", "report"), 0)
      }))
  }

  it.live("after the last upgrade step, a command with the old path fails", () =>
    Effect.gen(function*() {
      const folder = yield* temporaryFolder
      const codeOf = (command: string) =>
        Effect.map(run([command, "--url", `sqlite://${folder}/app.db`]), ({ code }) => code)
      assert.strictEqual(yield* codeOf("migrate"), 0)
      assert.strictEqual(yield* codeOf("list"), 0)
      yield* shell(folder)(blockWith("docs/upgrading.md", "DROP TABLE effect_lock"))
      assert.strictEqual(yield* codeOf("list"), 78)
    }))
})
