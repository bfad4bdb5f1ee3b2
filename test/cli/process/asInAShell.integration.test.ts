/** The command gets the descriptors and arguments that its caller gave, or is not started. */
import { assert, describe, it } from "@effect/vitest"
import { Effect } from "effect"
import { program, quoted, start } from "../../support/commandLine.ts"
import { isInstalled } from "../../support/servers/ServerProcess.ts"
import { onMac } from "../../support/simulatedMac.ts"
import { scriptFolder } from "../scriptFolder.ts"

const bash = Effect.fnUntraced(function*(script: string) {
  const { options } = yield* scriptFolder(script)
  const running = yield* start(["bash", "job.sh"], { ...options, stdin: "" })
  return { code: yield* running.ended, stdout: running.stdout(), stderr: running.stderr() }
})

const prints = (script: string, stdout: string) =>
  Effect.map(bash(script), (result) => assert.deepStrictEqual(result, { code: 0, stdout, stderr: "" }))

const withoutProc = `'${program[0]}' ${onMac().map((word) => `"${word}"`).join(" ")} ${quoted(program.slice(1))}`

describe.skipIf(!isInstalled("bash"))("descriptors", { concurrent: true }, () => {
  it.live.each([
    ["a file", "echo web-1 > hosts; effect-lock run a -- sh -c 'cat <&3' 3< hosts"],
    ["a pipe", "effect-lock run a -- sh -c 'cat <&7' 7< <(echo web-1)"],
    ["a here-string", "effect-lock run a -- sh -c 'cat <&3' 3<<< web-1"],
    ["a process substitution", "effect-lock run a -- cat <(echo web-1)"],
    ["a copy of a piped output", "effect-lock run a -- sh -c 'echo web-1 >&9' 9>&1 | cat"],
    ["both ends of a named pipe", "mkfifo p; effect-lock run a -- sh -c 'echo web-1 >&4; head -1 <&3' 3<> p 4> p"],
    [
      "both ends of a pipe, as make passes them",
      "exec 5< <(:); exec 6> /dev/fd/5; effect-lock run a -- sh -c 'echo web-1 >&6; head -1 <&5'; true"
    ],
    ["a file, without /proc", `echo web-1 > hosts; ${withoutProc} run a -- sh -c 'cat <&3' 3< hosts`]
  ])("the command gets %s", ([, script]) => prints(script!, "web-1\n"))

  it.live("the command gets exactly its caller's descriptors, whatever their numbers", () =>
    prints(
      `for number in 3 5 10 15 16 17 18 40 63 64 200; do eval "exec $number< job.sh"; done
      list=(sh -c 'ls /proc/$$/fd; true')
      "\${list[@]}" > plain; effect-lock run a -- "\${list[@]}" > locked; diff plain locked`,
      ""
    ))
})

describe.skipIf(!isInstalled("bash"))("arguments", { concurrent: true }, () => {
  it.live.each([
    ["an argument of the command", String.raw`run a -- echo $'m\xfcller'`, 5],
    ["an argument beside its own replacement", String.raw`run a -- echo $'m\xef\xbf\xbd' '' $'m\xfc' ''`, 7],
    ["a key", String.raw`run $'m\xfcller' -- echo ran`, 2],
    ["an owner", String.raw`release a --owner $'m\xfcller'`, 4]
  ])(
    "%s that is not UTF-8 is refused",
    ([, words, position]) =>
      Effect.map(bash(`effect-lock ${words}`), ({ code, stderr, stdout }) => {
        assert.deepStrictEqual([code, stdout], [64, ""])
        assert.match(stderr, new RegExp(`^effect-lock: argument ${position} is not valid UTF-8[^\n]+\n$`))
      })
  )

  it.live("valid text is passed on, even U+FFFD, and beside a variable that is not UTF-8", () =>
    prints(String.raw`NAME=$'\xfc' effect-lock run a -- printf '%s|' '' $'\xef\xbf\xbd\xc3\xa9' ''`, "|\ufffdé||"))
})

describe.skipIf(!isInstalled("bash"))("a command that can't be started", { concurrent: true }, () => {
  it.live.each([
    ["has an empty name", "", "''", 127, "the command's name is empty"],
    ["is below a file", "", "./journal/start", 126, "./journal/start: not a directory"],
    ["is a loop of links", "ln -s loop loop", "./loop", 126, "./loop: too many symbolic links encountered"],
    ["is being written", "cp /bin/true tool; exec 30>> tool", "./tool", 126, "./tool: text file is busy"]
  ])("one that %s gets a shell's exit code, and no cooldown", ([, setUp, command, code, message]) =>
    Effect.map(
      bash(`${setUp}
        effect-lock run --at-least-for 1h a -- ${command}; echo $?; effect-lock run --try a -- true`),
      (result) => assert.deepStrictEqual(result, { code: 0, stdout: `${code}\n`, stderr: `effect-lock: ${message}\n` })
    ))
})
