/** Without a URL, the command line uses a local directory. It says so where that can mislead. */
import { assert, it } from "@effect/vitest"
import { Effect } from "effect"
import { program, start } from "../support/commandLine.ts"
import { describeAsRoot } from "../support/describeAsRoot.ts"

const directory = `/tmp/effect-lock-${process.getuid?.()}`

/** Returns the output of the command line. A private mount keeps it away from the real default directory. */
const outputWith = (env: Readonly<Record<string, string>>) => (...args: ReadonlyArray<string>) =>
  Effect.gen(function*() {
    const script = `mkdir -p -m 700 "$0" && mount -t tmpfs -o mode=700 tmpfs "$0" && exec "$@"`
    const running = yield* start(["unshare", "--mount", "sh", "-c", script, directory, ...program, ...args], { env })
    yield* running.ended
    return { stdout: running.stdout(), stderr: running.stderr() }
  })

const outputOf = outputWith({})

const programs: Readonly<Record<string, string>> = {
  Effect: `import * as Effect from "effect/Effect"
    import { layerConfig } from "effect-lock/fromUrl"
    await Effect.runPromise(Effect.provide(Effect.void, layerConfig()))`,
  async: `import { fromUrl } from "effect-lock/promises/fromUrl"
    const locks = fromUrl(process.env.EFFECT_LOCK_URL + "?namespace=app")
    await locks.withLock("b", async () => {})
    await locks.close()`
}

const silence = { stdout: "", stderr: "" }

describeAsRoot("without EFFECT_LOCK_URL", { concurrent: true, namespaces: true }, () => {
  const commands = ["list", "list --json", "inspect a --json", "break a 1 --json", "jobs --json", "stop a --json"]
  for (const command of [...commands, "resume a", "prune --older-than 1d", "migrate"]) {
    it.live(`${command} names the variable`, () =>
      Effect.map(outputOf(...command.split(" ")), ({ stderr }) => assert.include(stderr, "EFFECT_LOCK_URL is not set")))
  }

  it.live("--quiet and a nested run stay silent, and a nested list names the variable", () =>
    Effect.gen(function*() {
      assert.deepStrictEqual(yield* outputOf("jobs", "--quiet"), silence)
      assert.deepStrictEqual(yield* outputOf("run", "a", "--", ...program, "run", "b", "--", "true"), silence)
      assert.include((yield* outputOf("run", "a", "--", ...program, "list", "b")).stderr, "EFFECT_LOCK_URL is not set")
    }))

  for (const [launcher, env] of [["sudo", { SUDO_UID: "1000" }], ["Turborepo", { TURBO_HASH: "0f3a" }]] as const) {
    it.live(`under ${launcher}, run warns once, unless it has a URL`, () =>
      Effect.gen(function*() {
        const launched = outputWith(env)
        const { stderr } = yield* launched("run", "a", "--", ...program, "run", "b", "--", "true")
        const warning = `^effect-lock: EFFECT_LOCK_URL is not set, and ${launcher} drops that variable.*--url\n$`
        assert.match(stderr, new RegExp(warning))
        assert.deepStrictEqual(yield* launched("run", "--url", `file://${directory}`, "a", "--", "true"), silence)
        const withVariable = outputWith({ ...env, EFFECT_LOCK_URL: `file://${directory}` })
        assert.deepStrictEqual(yield* withVariable("run", "a", "--", "true"), silence)
      }))
  }

  for (const [name, source] of Object.entries(programs)) {
    it.live(`a wrapped ${name} program warns, unless the user has chosen the directory`, () =>
      Effect.gen(function*() {
        const command = ["--", process.execPath, "--conditions=effect-lock-source", "--input-type=module", "-e", source]
        const { stderr, stdout } = yield* outputOf("run", "a", ...command)
        assert.include(stdout + stderr, "these locks do not exclude other machines")
        assert.deepStrictEqual(yield* outputOf("run", "--url", `file://${directory}`, "a", ...command), silence)
      }))
  }
})
