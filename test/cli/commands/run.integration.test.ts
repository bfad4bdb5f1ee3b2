/** `effect-lock run`: its exit codes, and what becomes of the command and of what that leaves. */
import { assert, describe, it } from "@effect/vitest"
import { Effect } from "effect"
import { cpSync, existsSync, readFileSync, writeFileSync } from "node:fs"
import * as path from "node:path"
import {
  effectLock,
  files,
  folder,
  inTime,
  isRunning,
  killAtEnd,
  program,
  run,
  start
} from "../../support/commandLine.ts"
import { closedPort } from "../../support/servers/closedPort.ts"
import { redisServer } from "../../support/servers/RedisServer.ts"
import { isInstalled } from "../../support/servers/ServerProcess.ts"
import { sized } from "../../support/size.ts"
import { until } from "../../support/until.ts"

const sh = (script: string) => ["--", "sh", "-c", script]

/** The table of exit codes: the case, its arguments, the code, and the message. `CLOSED` stands for a port. */
const codes: ReadonlyArray<
  readonly [what: string, args: ReadonlyArray<string>, code: number | string, line?: RegExp | undefined, url?: string]
> = [
  ["a command that exits with 7", ["a", ...sh("exit 7")], 7],
  ["times of 0", ["--wait", "0", "--grace", "0s", "--at-least-for", "0ms", "a", ...sh("exit 7")], 7],
  ["a ttl of 0", ["--ttl", "0s", "a", ...sh("exit 7")], 64, /more than 0/],
  ["a grace period above its limit", ["--grace", "1m", "a", ...sh("exit 7")], 7, /--grace is cut to 7.*--ttl 240s/],
  [
    "a ttl below the URL's timeout",
    ["--ttl", "9s", "a", ...sh("exit 7")],
    7,
    undefined,
    "memory:?operationTimeout=10s"
  ],
  ["a swallowed option", ["a", ...sh("exit 7")], 64, /option namespace .*"\?ttl="/, "memory:?namespace=a?ttl=1m"],
  ["a command that died of SIGTERM", ["a", ...sh("kill -TERM $$")], "SIGTERM"],
  ["a command that died of SIGINT", ["a", ...sh("kill -INT $$")], "SIGINT"],
  ["a command that died of SIGHUP", ["a", ...sh("kill -HUP $$")], "SIGHUP"],
  ["a command that died of SIGKILL", ["a", ...sh("kill -KILL $$")], 137],
  ["a command that died of SIGSEGV", ["a", ...sh("kill -SEGV $$")], 139],
  ["a command that does not exist", ["a", "--", "no-such-command"], 127, /no-such-command: not found/],
  ["a command that can't be run", ["a", "--", "/etc/passwd"], 126, /\/etc\/passwd: not executable/],
  ["no command", ["a"], 64, /run a -- \.\/backup\.sh/],
  ["no --", ["a", "true"], 64, /must follow --\. Write: .* run a -- true$/m],
  ["no -- after options", ["-n", "-w", "5s", "a", "--read", "ls", "-l"], 64, /run -n -w 5s a --read -- ls ARGS\.{3}$/m],
  ...["-h", "--help", "-v", "--version"].map((flag) =>
    [`no -- before df ${flag}`, ["a", "df", flag], 64, /run a -- df ARGS\.{3}$/m] as const
  ),
  ["no -- before a command with its own", ["a", "echo", "-v", "--", "f"], 64, /must follow the first --/],
  ["no -- after combined flags", ["-nE", "0", "a", "echo", "-h", "--", "x"], 64, /must follow the first --/],
  ["no -- after an unknown flag", ["-x", "a", "echo", "-v", "--", "f"], 64, /flag: -x/],
  ["combined flags", ["-nE", "0", "a", ...sh("exit 7")], 7],
  ["times with whitespace around them", ["--ttl", " 30s\r", "--wait=0\r\n", "a", ...sh("exit 7")], 7],
  ["flock's -c", ["a", "-c", "ls | wc"], 64, /no -c.* run a -- sh -c SCRIPT$/m],
  ["no key", ["--", "true", "x"], 64, /KEY/],
  ["a key that begins with a dash", ["--try", "--", "-a", ...sh(`test "$EFFECT_LOCK_KEY" = -a`)], 0],
  ["an empty key", ["", "--", "true"], 64, /key/],
  ["a time without its unit", ["--ttl", "10", "a", "--", "true"], 64, /500ms, 30s/],
  ["an invalid ttl", ["--ttl", "1ms", "a", "--", "true"], 64, /ttl/],
  ["an unknown option", ["--tll", "10s", "a", "--", "true"], 64, /--tll/],
  ["an invalid URL", ["a", "--", "true"], 64, /redis: takes one host/, "redis://:s3cr3t@a:1,b:2"],
  ["a server that is down", ["--try", "a", "--", "true"], 69, /Unreachable/, "redis://127.0.0.1:CLOSED"],
  [
    "a cooldown on a backend without cooldowns",
    ["--at-least-for", "10s", "a", "--", "true"],
    78,
    /cannot keep a lock in a cooldown/,
    "gs://bucket?endpoint=http%3A%2F%2F127.0.0.1%3ACLOSED"
  ],
  ["a directory that is a file", ["a", "--", "true"], 78, /Misconfigured/, "file:///etc/passwd"],
  [
    "a command that takes too long",
    ["--at-most-for", "300ms", "a", "--", "sleep", "60"],
    82,
    /300ms has passed; sleep/
  ],
  ...["200", "-1", "256", "x"].map((code) =>
    [
      `-E ${code}`,
      [`--busy-code=${code}`, "a", "--", "true"],
      ...code === "200" ? [0] as const : [64, /-code/] as const
    ] as const
  ),
  // A switch does not take a key for its value.
  ...["1", "on", "yes", "true"].map((key) =>
    [`--try with the key ${key}`, ["--try", key, ...sh(`test "$EFFECT_LOCK_KEY" = ${key}`)], 0] as const
  )
]

describe("exit codes", { concurrent: true }, () => {
  // The sample runs every second case.
  for (
    const [what, args, expected, line, url] of codes.filter((_, index) => index % sized({ whole: 1, sample: 2 }) === 0)
  ) {
    it.live(`run ends with ${expected} for ${what}`, () =>
      Effect.gen(function*() {
        const env = url === undefined
          ? yield* files
          : { EFFECT_LOCK_URL: url.replace("CLOSED", String(yield* closedPort)) }
        const { code, stderr, stdout } = yield* run(["run", ...args], { env })
        assert.strictEqual(code, expected, stderr)
        assert.strictEqual(stdout, "")
        assert.notInclude(stderr, "s3cr3t")
        if (line === undefined) return assert.strictEqual(stderr, "")
        assert.match(stderr, line)
        assert.match(stderr, /^(effect-lock: [^\n]+\n)+$/)
      }))
  }

  it.live.skipIf(!isInstalled("redis-server"))(
    "run exits with 77 for a wrong password, and does not print it",
    () =>
      Effect.gen(function*() {
        const { port } = yield* redisServer("--requirepass", "right")
        const env = { EFFECT_LOCK_URL: `redis://:wr0ng@127.0.0.1:${port}` }
        const { code, stderr } = yield* run(["run", "a", "--", "true"], { env })
        assert.strictEqual(code, 77, stderr)
        assert.match(stderr, /Unauthorized/)
        assert.notInclude(stderr, "wr0ng")
      })
  )

  it.live("run exits with 70 after an internal error, and its command is ended", () =>
    Effect.gen(function*() {
      const [node, bin] = program
      const fault = "data:text/javascript,process.on('SIGUSR2', () => { throw new Error('boom') })"
      const running = yield* start([node!, "--import", fault, bin!, "run", "a", ...sh("echo $$; exec sleep 600")], {
        env: yield* files
      })
      yield* until("the command runs", () => running.stdout().endsWith("\n"))
      running.signal("SIGUSR2")
      assert.strictEqual(yield* running.ended, 70)
      assert.match(running.stderr(), /^effect-lock: this is a bug in effect-lock: Error: boom [^\n]+\n$/)
      yield* until("the command has ended", () => !isRunning(Number(running.stdout())))
    }))

  it.live("an installation with a missing file exits with 70, and runs nothing", () =>
    Effect.gen(function*() {
      const [node, bin] = program
      const at = yield* folder
      const parts = (name: string) => !/^(watchdog|verification.*)\.mjs/.test(path.basename(name))
      cpSync(path.dirname(bin!), `${at}/bin`, { recursive: true, filter: parts })
      const env = yield* files
      const started = (...args: ReadonlyArray<string>) =>
        Effect.gen(function*() {
          const running = yield* start([node!, `${at}/bin/effect-lock.mjs`, ...args], { env })
          return [yield* running.ended, running.stdout(), running.stderr()] as const
        })
      const [run, verify] = yield* Effect.all([started("run", "a", ...sh("echo here")), started("verify")])
      assert.deepStrictEqual(run, [70, "", "effect-lock: the watchdog process could not be started\n"])
      assert.deepStrictEqual(verify.slice(0, 2), [70, ""])
      assert.match(verify[2], /^effect-lock: [^\n]*verification[^\n]+\n$/)
    }))

  it.live("run exits with 75 if the lock is held, with 80 after a wait, or with the code of -E", () =>
    Effect.gen(function*() {
      const env = yield* files
      const holder = yield* effectLock(["run", "a", "--metadata", "job=x", ...sh("echo here; exec sleep 600")], { env })
      yield* until("the command runs", () => holder.stdout() === "here\n")
      const codes = yield* Effect.forEach(
        [
          ["--try"],
          ["--wait", "200ms"],
          ["-n", "-E", "9"],
          ["-w", "200ms", "-E", "0", "--verbose"],
          ["-n", "-E", "0"]
        ],
        (options) => run(["run", ...options, "a", "--", "true"], { env }),
        { concurrency: 4 }
      )
      assert.deepStrictEqual(
        codes.map(({ code }) => code),
        [75, 80, 9, 0, 0]
      )
      // Nothing is printed without a failure, because cron would mail it.
      assert.strictEqual(codes.pop()?.stderr, "")
      for (const { stderr } of codes) {
        assert.match(stderr, /held by owner [0-9a-f]{32}, .*job=x.* seems stuck: effect-lock inspect .* a\n$/)
      }
      holder.signal("SIGTERM")
      assert.strictEqual(yield* holder.ended, "SIGTERM")
    }))
})

describe("the command", { concurrent: true }, () => {
  it.live("the command gets its lock's variables and the standard input, without a shell", () =>
    Effect.gen(function*() {
      const env = { ...yield* files, EFFECT_LOCK_NAMESPACE: "app" }
      const printed = yield* run(["run", "a b", "--", "env"], { env: { ...env, EFFECT_LOCK_FENCING_TOKEN: "old" } })
      assert.match(printed.stdout, /^EFFECT_LOCK_KEY=a b$/m)
      assert.match(printed.stdout, /^EFFECT_LOCK_OWNER_ID=[0-9a-f]{32}$/m)
      assert.match(printed.stdout, /^EFFECT_LOCK_FENCING_TOKEN=\d+$/m)
      assert.include(printed.stdout, `EFFECT_LOCK_URL=${env.EFFECT_LOCK_URL}\n`)
      assert.match(printed.stdout, /^EFFECT_LOCK_NAMESPACE=app$/m)
      const counted = yield* run(["run", "a", "--", "cat", "-", "/dev/null"], { env, stdin: "one\n$HOME *\n" })
      assert.deepStrictEqual([counted.code, counted.stdout], [0, "one\n$HOME *\n"])
    }))

  // With a child that ignores SIGTERM too.
  it.live("the command's leftover processes are ended, except with --leave or in their own session", () =>
    Effect.gen(function*() {
      const env = yield* files
      const at = yield* folder
      const leftover = `(trap '' TERM; echo $$ > /dev/null; exec sleep 600) > /dev/null 2>&1 & echo $! > `
      const pidOf = (name: string) => Number(readFileSync(`${at}/${name}`, "utf8"))
      const [stopped, left, daemon] = yield* Effect.all([
        run(["run", "--grace", "200ms", "a", ...sh(`${leftover} ${at}/a; exit 4`)], { env }),
        run(["run", "--leave", "b", ...sh(`${leftover} ${at}/b; exit 5`)], { env }),
        run([
          "run",
          "c",
          ...sh(`setsid sh -c 'echo $$ > ${at}/c; exec sleep 600' > /dev/null 2>&1 &
          while ! test -s ${at}/c; do sleep 0.05; done; exit 6`)
        ], { env })
      ], { concurrency: 3 })
      for (const name of ["a", "b", "c"]) yield* killAtEnd(pidOf(name))
      assert.deepStrictEqual([stopped.code, left.code, daemon.code], [4, 5, 6])
      assert.deepStrictEqual(["a", "b", "c"].map((name) => isRunning(pidOf(name))), [false, true, true])
    }))

  it.live("--foreground ends only the command, not its children", () =>
    Effect.gen(function*() {
      const options = ["--foreground", "--at-most-for", "1s"]
      const script = "sleep 600 > /dev/null 2>&1 & echo $!; wait"
      const { code, stdout } = yield* inTime(Effect.map(
        run(["run", ...options, "a", ...sh(script)], { env: yield* files }),
        (ended) => ended.stdout === "" ? undefined : ended
      ))
      yield* killAtEnd(Number(stdout))
      assert.strictEqual(code, 82)
      assert.isTrue(isRunning(Number(stdout)))
    }))

  it.live("a command with --at-least-for runs once for each tick, and again after a failure", () =>
    Effect.gen(function*() {
      const env = yield* files
      const at = yield* folder
      const report = (key: string, code: number, ...options: ReadonlyArray<string>) =>
        run(["run", "--at-least-for", "10m", ...options, key, ...sh(`echo ran >> ${at}/${key}; exit ${code}`)], { env })
      const runs = (key: string) => readFileSync(`${at}/${key}`, "utf8").split("\n").length - 1
      // One after the other, as machines whose clocks differ.
      for (let machine = 0; machine < 4; machine++) {
        const { code, stderr } = yield* report("good", 0, "-E", "0")
        assert.deepStrictEqual([code, stderr], [0, ""])
      }
      // Most of an hour would be over: this is not the same tick.
      const next = yield* run(["run", "--at-least-for", "1h", "-E", "0", "good", "--", "true"], { env })
      assert.strictEqual(next.code, 0)
      assert.match(
        next.stderr,
        /is in a cooldown after .* next tick, it was skipped: set --at-least-for to at most half/
      )
      for (let machine = 0; machine < 2; machine++) assert.strictEqual((yield* report("bad", 1)).code, 1)
      assert.deepStrictEqual([runs("good"), runs("bad")], [1, 2])
      const rests = yield* report("good", 0)
      assert.strictEqual(rests.code, 75)
      assert.match(rests.stderr, /is in a cooldown after its last run/)
    }))

  it.live("a command that asks for its own lock gets a message that explains the wait", () =>
    Effect.gen(function*() {
      const env = yield* files
      const again = (key: string) => run(["run", "a", "--", ...program, "run", "-w", "1s", key, "--", "true"], { env })
      const [same, other] = yield* Effect.all([again("a"), again("b")])
      assert.deepStrictEqual([same.code, other.code, other.stderr], [80, 0, ""])
      assert.match(
        same.stderr,
        /^effect-lock: lock "a" is held by the effect-lock that started this one, and stays held until that ends\n/
      )
    }))

  it.live("commands with the same key run one after another", () =>
    Effect.gen(function*() {
      const env = yield* files
      const at = yield* folder
      writeFileSync(`${at}/log`, "")
      const script = `echo in >> ${at}/log; sleep 0.1; echo out >> ${at}/log`
      yield* Effect.forEach([1, 2, 3], () => run(["run", "a", ...sh(script)], { env }), { concurrency: 3 })
      assert.strictEqual(readFileSync(`${at}/log`, "utf8"), "in\nout\n".repeat(3))
      assert.isTrue(existsSync(`${at}/log`))
    }))
})
