/** The shell examples of docs/cli.md and of `--help`, with a URL that has `%40` in its password, and an `&`. */
import { assert, describe, it } from "@effect/vitest"
import { Effect } from "effect"
import { writeFileSync } from "node:fs"
import { run, start } from "../support/commandLine.ts"
import { blocksOf } from "../support/pages/CodeBlock.ts"
import { read } from "../support/pages/pages.ts"
import { realUrl } from "../support/pages/realUrl.ts"
import { unquotedUrls } from "../support/pages/unquotedUrls.ts"
import { isInstalled } from "../support/servers/ServerProcess.ts"
import { scriptFolder } from "./scriptFolder.ts"

const lineWith = (words: string): string =>
  blocksOf("docs/cli.md", read("docs/cli.md")).flatMap(({ code }) => code.split("\n")).find((line) =>
    line.includes(words)
  ) ?? assert.fail(`docs/cli.md has no line with "${words}"`)

/** A machine whose `./job.sh` notes the URL that it ran under. Its shell has no `EFFECT_LOCK_URL`. */
const machine = Effect.map(
  scriptFolder(`echo "$EFFECT_LOCK_URL" >> journal`),
  ({ journal, options: { cwd, env } }) => ({
    cwd,
    journal,
    shell: Effect.fnUntraced(function*(line: string) {
      const shell = yield* start(["/bin/sh", "-c", line], { cwd, env: { PATH: env.PATH }, stdin: "" })
      return { code: yield* shell.ended, output: shell.stdout() + shell.stderr() }
    })
  })
)

/** The crontab's command as cron passes it to the shell: without the schedule, and cut at the first `%`. */
const cronCommand = (urlFile: string): string =>
  lineWith("0 2 * * *").replace("/etc/effect-lock-url", urlFile).replace("/usr/local/bin/report", "./job.sh")
    .split(" ").slice(5).join(" ").split("%")[0]!

describe.skipIf(!isInstalled("redis-server"))("a real URL", { concurrent: true }, () => {
  it.live("the first example runs its command under that URL", () =>
    Effect.gen(function*() {
      const [url, { journal, shell }] = [yield* realUrl, yield* machine]
      const line = lineWith("./backup.sh").replace("redis://locks", url).replace("./backup.sh", "./job.sh")
      assert.deepStrictEqual(yield* shell(line), { code: 0, output: "" })
      assert.deepStrictEqual(journal(), [url])
    }))

  it.live("the crontab runs its job on one of two machines, and prints nothing for cron to mail", () =>
    Effect.gen(function*() {
      const url = yield* realUrl
      const machines = [yield* machine, yield* machine]
      for (const { cwd, shell } of machines) {
        writeFileSync(`${cwd}/url`, `${url}\n`)
        assert.deepStrictEqual(yield* shell(cronCommand(`${cwd}/url`)), { code: 0, output: "" })
      }
      assert.deepStrictEqual(machines.map(({ journal }) => journal()), [[url], []])
    }))

  it.live("the freeze refuses a pipeline for three days, and shows its reason", () =>
    Effect.gen(function*() {
      const [url, { shell }] = [yield* realUrl, yield* machine]
      const env = { EFFECT_LOCK_URL: url }
      const freeze = `export EFFECT_LOCK_URL='${url}'; ${lineWith("--at-least-for 3d")}`
      assert.deepStrictEqual(yield* shell(freeze), { code: 0, output: "" })
      const pipeline = yield* run(["acquire", "production", "--owner", "run-42", "--ttl", "30m", "--try"], { env })
      assert.strictEqual(pipeline.code, 75)
      const { stdout } = yield* run(["inspect", "production"], { env })
      assert.match(stdout, /ends in +(2d 23h|3d)[^]*reason +holiday/)
    }))
})

it.live("the crontab fails if its file is missing, and does not fall back to a local lock", () =>
  Effect.gen(function*() {
    const { cwd, journal, shell } = yield* machine
    assert.strictEqual((yield* shell(cronCommand(`${cwd}/missing`))).code, 64)
    assert.isEmpty(journal())
  }))

it.live("the examples of --help quote their URLs", () =>
  Effect.gen(function*() {
    const { stdout } = yield* run(["--help"])
    const names = stdout.split("SUBCOMMANDS")[1]!.match(/(?<=^ {2})[a-z]+/gm)!
    assert.includeMembers([...names], ["run", "drill"])
    const helps = yield* Effect.forEach(names, (name) => run([name, "--help"]), { concurrency: 2 })
    const examples = helps.map((help) => help.stdout.split("EXAMPLES")[1] ?? "").join("\n")
    assert.include(examples, "://")
    assert.deepStrictEqual(unquotedUrls(examples), [])
  }))
