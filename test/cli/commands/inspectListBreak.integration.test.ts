/** `inspect`, `list` and `break`, for people and for programs. */
import { assert, describe, it } from "@effect/vitest"
import { Effect, Redacted } from "effect"
import { withLock } from "effect-lock"
import * as FromUrl from "effect-lock/fromUrl"
import { writeFileSync } from "node:fs"
import { effectLock, files, folder, program, quoted, run, start } from "../../support/commandLine.ts"
import { redisServer } from "../../support/servers/RedisServer.ts"
import { isInstalled } from "../../support/servers/ServerProcess.ts"
import { until } from "../../support/until.ts"

/** Starts a command that holds a lock. Returns it, its environment and its owner id. */
const held = (key: string, script = "exec sleep 600") =>
  Effect.gen(function*() {
    const env = yield* files
    const holder = yield* effectLock(
      ["run", "--metadata", "job=x", key, "--", "sh", "-c", `echo $EFFECT_LOCK_OWNER_ID; ${script}`],
      { env }
    )
    yield* until("it runs", () => holder.stdout().endsWith("\n"))
    return { env, holder, ownerId: holder.stdout().trim() }
  })

describe("inspect, list and break", { concurrent: true }, () => {
  it.live("inspect and list show the holder in words, as JSON, or by the exit code", () =>
    Effect.gen(function*() {
      const { env, ownerId } = yield* held("a b")
      const runCli = (...args: ReadonlyArray<string>) => run(args, { env })
      const [words, json, yes, no, free, table, all, none] = yield* Effect.all([
        runCli("inspect", "a b"),
        runCli("inspect", "--json", "a b"),
        runCli("inspect", "--quiet", "a b"),
        runCli("inspect", "--quiet", "c"),
        runCli("inspect", "c"),
        runCli("list"),
        runCli("list", "--json", "a"),
        runCli("list", "--quiet", "b")
      ], { concurrency: 4 })
      assert.match(words.stdout, /^lock "a b" is held\n {2}owner {10}[0-9a-f]{32}\n {2}since/)
      assert.include(
        words.stdout,
        `effect-lock break --url ${env.EFFECT_LOCK_URL} --namespace '' --now 'a b' ${ownerId}\n`
      )
      assert.include(words.stdout, "\nstatus: held; the backend does not know how many processes wait\n")
      assert.include(words.stdout, "\nCallers that wait in a holder's own process are not shown.\n")
      assert.match(
        words.stdout,
        /ignores a lost lock goes on\): effect-lock break (?!.*--now).*\nIf that holder is known to be dead/
      )
      const holder = JSON.parse(json.stdout).holders[0]
      assert.deepStrictEqual([holder.ownerId, holder.metadata.job], [ownerId, "x"])
      assert.match(holder.fencingToken, /^\d+$/)
      assert.isAbove(holder.remainingMillis, 0)
      assert.strictEqual(new Date(holder.since).toISOString(), holder.since)
      assert.deepStrictEqual([yes, no].map(({ code, stdout }) => [code, stdout]), [[0, ""], [1, ""]])
      assert.deepStrictEqual([free.code, free.stdout], [0, "lock \"c\" is free\n"])
      assert.strictEqual(
        table.stderr,
        "effect-lock: this backend does not know how many processes wait for these locks\n" +
          `effect-lock: checked ${env.EFFECT_LOCK_URL}, without a namespace\n`
      )
      assert.deepStrictEqual([words, json, yes, no, all, none].map(({ stderr }) => stderr).join(""), "")
      assert.match(table.stdout, new RegExp(`^KEY +OWNER .*METADATA\\na b +${ownerId} .*job=x`))
      assert.strictEqual(JSON.parse(all.stdout).key, "a b")
      assert.deepStrictEqual([none.code, none.stdout], [1, ""])
    }))

  it.live("--wait 0s tries once", () =>
    Effect.gen(function*() {
      const { env } = yield* held("a")
      const { code, stderr } = yield* run(["run", "--wait", "0s", "a", "--", "true"], { env })
      assert.strictEqual(code, 80, stderr)
    }))

  it.live("--watch prints each change once", () =>
    Effect.gen(function*() {
      const { env, holder, ownerId } = yield* held("a")
      const watches = yield* Effect.forEach(
        [["inspect", "--watch", "a"], ["list", "--watch"]],
        (args) => effectLock(args, { env })
      )
      yield* until("both watches show the holder", () => watches.every((watch) => watch.stdout().includes(ownerId)))
      holder.signal("SIGTERM")
      yield* until(
        "both watches show the release",
        () => watches.every((watch) => watch.stdout().includes("\"holders\":[]"))
      )
      for (const watch of watches) {
        const lines = watch.stdout().trim().split("\n").map((line) => JSON.parse(line))
        assert.deepStrictEqual(lines.map(({ holders, key }) => [key, holders.length]), [["a", 1], ["a", 0]])
        watch.signal("SIGINT")
        assert.strictEqual(yield* watch.ended, "SIGINT")
      }
    }))

  it.live.skipIf(!isInstalled("script"))(
    "--watch redraws its output in place at a terminal",
    () =>
      Effect.gen(function*() {
        const { env } = yield* held("a")
        const words = quoted([...program, "list", "--watch"])
        const watch = yield* start(["script", "-qfec", `exec ${words}`, "/dev/null"], {
          env: { ...env, SHELL: "/bin/sh" }
        })
        yield* until("it is drawn twice", () => watch.stdout().includes("\x1b[3A\x1b[J"))
      })
  )

  it.live("break --now frees the lock only for the right owner id", () =>
    Effect.gen(function*() {
      const { env, holder, ownerId } = yield* held("a")
      const wrong = yield* run(["break", "--now", "a", "0".repeat(32)], { env })
      assert.deepStrictEqual([wrong.code, /not held by that owner/.test(wrong.stdout)], [1, true])
      const right = yield* run(["break", "--now", "--json", "a", ownerId], { env })
      assert.deepStrictEqual([right.code, JSON.parse(right.stdout).answer], [0, "Broken"])
      assert.strictEqual((yield* run(["run", "--try", "a", "--", "true"], { env })).code, 0)
      assert.strictEqual(yield* holder.ended, 79)
    }))

  it.live("break without --now lets the holder's command clean up", () =>
    Effect.gen(function*() {
      const { env, holder, ownerId } = yield* held(
        "a",
        "trap 'sleep 0.5; echo tidy; exit 0' TERM; while :; do sleep 0.1; done"
      )
      const drained = yield* run(["break", "a", ownerId], { env })
      assert.deepStrictEqual([drained.code, /can no longer be renewed/.test(drained.stdout)], [0, true])
      assert.strictEqual(yield* holder.ended, 79)
      assert.include(holder.stdout(), "tidy")
    }))
})

describe("a command that is printed", { concurrent: true }, () => {
  /** Runs the printed `break` command in a shell whose environment names other locks. */
  const pasted = (stdout: string, env: Readonly<Record<string, string>> = {}) =>
    Effect.gen(function*() {
      const at = yield* folder
      writeFileSync(`${at}/effect-lock`, `#!/bin/sh\nexec ${quoted(program)} "$@"\n`, { mode: 0o755 })
      const command = /effect-lock break .*--now.*/.exec(stdout)?.[0] ?? stdout
      const own = { ...yield* files, EFFECT_LOCK_NAMESPACE: "own", PATH: `${at}:${process.env["PATH"]}`, ...env }
      const shell = yield* start(["sh", "-c", command], { env: own })
      return { code: yield* shell.ended, stderr: shell.stderr() }
    })

  it.live("a printed command works when pasted, with any names, and names the lock's namespace", () =>
    Effect.gen(function*() {
      const { EFFECT_LOCK_URL: url } = yield* files
      const key = "--it's `false` $HOME"
      const locationFlags = ["--url", url, "--namespace=-a b"]
      const holder = yield* effectLock([
        "run",
        ...locationFlags,
        "--",
        key,
        "--",
        "sh",
        "-c",
        "echo here; exec sleep 600"
      ])
      yield* until("it runs", () => holder.stdout() === "here\n")
      const { stderr } = yield* run(["run", "--try", ...locationFlags, "--", key, "--", "true"])
      const { stdout } = yield* run(["inspect", ...locationFlags, "--", key])
      const elsewhere = yield* run(["inspect", "--url", url, "--", key])
      assert.strictEqual(elsewhere.stdout, `lock ${JSON.stringify(key)} is free\n`)
      assert.include(
        elsewhere.stderr,
        `checked ${url}, without a namespace. The lock is held in namespace "-a b": effect-lock inspect --url ${url} '--name`
      )
      // Started by npx, it prints commands that download nothing, wherever they are pasted.
      const all = yield* run(["list", "--url", url], { env: { npm_command: "exec" } })
      assert.strictEqual(all.stdout, "no lock is held\n")
      assert.include(
        all.stderr,
        `checked ${url}, without a namespace. Locks are held in namespace "-a b": npx --no-install effect-lock list --url `
      )
      const advised = /effect-lock inspect .*/.exec(stderr)?.[0] ?? "no command"
      assert.include(stdout, `${advised.replace("inspect", "break").replace(" -- ", " --now -- ")} `)
      assert.deepStrictEqual(yield* pasted(stdout), { code: 0, stderr: "" }, stdout)
      assert.strictEqual(yield* holder.ended, 79)
    }))

  it.live("no output has a character that reorders text or controls the terminal, and names keep their meaning", () =>
    Effect.gen(function*() {
      const env = yield* files
      const [key, note] = ["a\u202eb\u2066", "\u009b2J\u007f\u061c\u2028"]
      const holder = yield* effectLock(
        ["run", "--metadata", `note=x${note}x`, key, "--", "sh", "-c", "echo here; exec sleep 600"],
        { env }
      )
      yield* until("it runs", () => holder.stdout() === "here\n")
      const outputs = yield* Effect.forEach(
        [
          ["inspect", key],
          ["list", "--json"],
          ["list"],
          ["run", "--try", key, "--", "true"],
          ["list", `--\u001b${note}`]
        ],
        (args) => Effect.map(run(args, { env }), ({ stderr, stdout }) => stdout + stderr),
        { concurrency: 2 }
      )
      for (const text of outputs) {
        assert.match(text, /\\u20\w\w/)
        assert.notMatch(text.replaceAll("\n", ""), /[\p{Cc}\p{Bidi_Control}\u2028]/u)
      }
      const listed = JSON.parse(outputs[1]!)
      assert.deepStrictEqual([listed.key, listed.holders[0].metadata.note], [key, `x${note}x`])
      assert.deepStrictEqual(yield* pasted(outputs[0]!), { code: 0, stderr: "" })
      assert.strictEqual(yield* holder.ended, 79)
    }))

  for (const query of ["", "?namespace=shop"]) {
    it.live.skipIf(!isInstalled("redis-server"))(
      `a printed command has no password, and takes it from EFFECT_LOCK_URL${query}`,
      () =>
        Effect.gen(function*() {
          const { port } = yield* redisServer("--requirepass", "s3cr3t")
          const env = { EFFECT_LOCK_URL: `redis://:s3cr3t@127.0.0.1:${port}${query}` }
          const holder = yield* effectLock(["run", "a", "--", "sh", "-c", "echo here; exec sleep 600"], { env })
          yield* until("it runs", () => holder.stdout() === "here\n")
          const { stdout } = yield* run(["inspect", "a"], { env })
          assert.notMatch(stdout, /s3cr3t|namespace=/)
          const elsewhere = yield* pasted(stdout)
          assert.strictEqual(elsewhere.code, 64)
          assert.match(elsewhere.stderr, /has \*\*\* for its password: set the variable EFFECT_LOCK_URL/)
          assert.deepStrictEqual(yield* pasted(stdout, env), { code: 0, stderr: "" })
        })
    )
  }
})

describe("the standard output", { concurrent: true }, () => {
  /** Runs `effect-lock … | reader` in a shell, which adds the exit code to standard error. */
  const piped = (args: ReadonlyArray<string>, reader: string, env: Readonly<Record<string, string>>) =>
    Effect.map(
      start(["sh", "-c", `{ "$@"; echo "ended with $?" >&2; } | ${reader}`, "sh", ...program, ...args], { env }),
      (running) => ({ ...running, done: Effect.map(running.ended, () => [running.stdout(), running.stderr()]) })
    )

  it.live("the output is complete, however slowly it is read", () =>
    Effect.gen(function*() {
      const { EFFECT_LOCK_URL } = yield* files
      yield* Effect.gen(function*() {
        yield* Effect.forEach(
          Array.from({ length: 60 }, (_, index) => `key-${index}`),
          (key) => withLock(key, { metadata: { text: "x".repeat(3000) } })
        )
        const list = yield* piped(["list", "--json"], "{ sleep 1; cat; }", { EFFECT_LOCK_URL })
        const [stdout = "", stderr] = yield* list.done
        assert.strictEqual(stderr, "ended with 0\n")
        assert.lengthOf(
          stdout.trimEnd().split("\n").map((line) => JSON.parse(line)),
          60
        )
      }).pipe(Effect.scoped, Effect.provide(FromUrl.layer(Redacted.make(EFFECT_LOCK_URL))))
    }))

  it.live("a watch ends silently when its reader closes the pipe", () =>
    Effect.gen(function*() {
      const { env, holder } = yield* held("a")
      const watch = yield* piped(["list", "--watch"], "head -n 1", env)
      yield* until("the watch shows the lock", () => watch.stdout() !== "")
      holder.signal("SIGTERM")
      assert.strictEqual((yield* watch.done)[1], "ended with 141\n")
    }))

  it.live("output that can't be written exits with 70", () =>
    Effect.gen(function*() {
      const env = { EFFECT_LOCK_URL: `file://${yield* folder}` }
      const full = yield* start(["sh", "-c", `"$@" > /dev/full`, "sh", ...program, "list"], { env })
      assert.deepStrictEqual(
        [yield* full.ended, full.stderr()],
        [70, "effect-lock: ENOSPC: no space left on device, write\n"]
      )
    }))
})

describe("the command line", { concurrent: true }, () => {
  it.live("an empty EFFECT_LOCK_URL is refused, and does not select local locks", () =>
    Effect.map(run(["list"], { env: { EFFECT_LOCK_URL: "" } }), ({ code, stderr }) => {
      assert.strictEqual(code, 64)
      assert.include(stderr, "the lock URL is empty")
    }))

  it.live("help, completions and the version work even with an invalid URL", () =>
    Effect.gen(function*() {
      const env = { EFFECT_LOCK_URL: "nonsense" }
      const [version, help, completions, nothing] = yield* Effect.all([
        run(["--version"], { env }),
        run(["run", "--help"], { env }),
        run(["--completions", "bash"], { env }),
        run([], { env })
      ], { concurrency: 4 })
      assert.match(version.stdout, /^effect-lock v\d+\.\d+\.\d+\n$/)
      assert.include(help.stdout, "<KEY> -- COMMAND ARGS...")
      // The parser adds these options by default.
      assert.notMatch(nothing.stdout, /wizard|log-level/)
      assert.include(completions.stdout, "--at-least-for")
      for (const command of ["run", "inspect", "list", "break"]) {
        assert.match(nothing.stdout, new RegExp(`^ +${command} `, "m"))
      }
      for (const { code, stderr } of [version, help, completions, nothing]) {
        assert.deepStrictEqual([code, stderr], [0, ""])
      }
    }))
})
