/** What the command `effect-lock` prints, on file locks. */
import { Effect, Layer, Logger, Schedule, type Scope } from "effect"
import { Job, Lock } from "effect-lock"
import * as FromUrl from "effect-lock/fromUrl"
import { files, run } from "../../support/commandLine.ts"
import { until } from "../../support/until.ts"
import type { Entry, Section } from "./Section.ts"

const changing: ReadonlyArray<readonly [RegExp, string]> = [
  [/file:\S*effect-lock-cli-[^/]+/g, "file:///var/lib/app"],
  [/\b(host[= ] *)\S+/g, "$1db-1"],
  [/\b(pid[= ] *)\d+/g, "$14711"],
  [/(token +)\d+/g, "$142"],
  [/-pause-\w+-\w+/g, "-pause-mycin1ga-7a5e4f66c2a7cb722d6bb944"],
  [/gave up after [^.]+(\.\d[^.]*)?/g, "gave up after 12ms"],
  [/((?:ttl left|ends in|for another):? +|Z +)\d+\w+( \d+\w+)*/g, "$159m 59s"],
  // The widths of a table's columns depend on its values.
  [/(?<=\S) {2,}/g, "  "],
  [/\n(?=.)/g, "\n    "]
]

export const command: Effect.Effect<Section, unknown, Scope.Scope> = Effect.gen(function*() {
  const url = `${(yield* files).EFFECT_LOCK_URL}?namespace=shop`
  const locks = Effect.provideContext(yield* Layer.build(FromUrl.layer(url as FromUrl.LockUrl)))
  const entries: Array<Entry> = []
  const print = Effect.fnUntraced(function*(...lines: ReadonlyArray<string>) {
    for (const line of lines) {
      const { code, stderr, stdout } = yield* run(line.split(" "), { env: { EFFECT_LOCK_URL: url } })
      const text = changing.reduce((text, [what, as]) => text.replace(what, as), (stdout + stderr).trimEnd())
      entries.push([`effect-lock ${line} (exit code ${code})`, text])
    }
  })
  yield* print("run --wait 5 backup -- true", "run --permits 2 backup -- true", "prune --older-than 1m", "migrate")
  yield* print("inspect backup", "break backup batch-7").pipe(
    Effect.andThen(
      Lock.guard(print("run --try backup -- true", "inspect backup", "list"), "backup", { ttl: "1 hour" })
    ),
    locks
  )
  yield* Lock.guard(Effect.void, "backup", { restFor: "1 hour" }).pipe(locks)
  yield* print("run --try backup -- true", "inspect backup", "rerun report")

  // A job that has written its record, and is not due for months.
  const yearly = Schedule.cron(`0 0 1 ${(new Date().getUTCMonth() + 6) % 12 + 1} *`, "UTC")
  yield* Job.schedule(Effect.void, "report", yearly, { atMostFor: "1 minute" }).pipe(
    Effect.raceFirst(until("the job has a record", Effect.map(Job.list(), (jobs) => jobs.length > 0))),
    locks
  )
  yield* print("stop report", "resume report", "pause report --for 1h", "pause report --for 2h", "inspect report")
  yield* print("resume report")

  const { code, stderr } = yield* run(["list"])
  entries.push([
    `effect-lock list, without a URL (exit code ${code})`,
    stderr.trimEnd().replace(/(?<=\/tmp\/effect-lock-)\d+/, "1000")
  ])
  return entries
}).pipe(Effect.provide(Logger.layer([])))
