/** A printed word means the same in every shell that an operator may paste it into. */
import { assert, describe, it } from "@effect/vitest"
import { Effect, Random } from "effect"
import { quoted } from "../../../src/cli/output/shellCommands.ts"
import { folder, start } from "../../support/commandLine.ts"
import { isInstalled } from "../../support/servers/ServerProcess.ts"

const pieces = [..."\\\\\\'''\"`$(){}[]<>*?~=%#!&|;,^@- aé\u202e\u2028", "self", "echo"]

const randomWord = Effect.flatMap(
  Random.nextIntBetween(1, 8),
  (length) => Effect.map(Effect.replicateEffect(Random.choice(pieces), length), (chosen) => chosen.join(""))
).pipe(Effect.orDie)

const known = ["", "%self", "~", "=ls", "\\\\server\\share\\", "x\\';echo ran;#", "it's `false` $HOME"]

for (const shell of ["sh", "bash", "fish"]) {
  describe.skipIf(!isInstalled(shell))(shell, () => {
    it.live("quoted words arrive unchanged, and no part of them runs", () =>
      Effect.gen(function*() {
        const words = [...known, ...yield* Random.withSeed(Effect.replicateEffect(randomWord, 500), "words")]
        const cwd = yield* folder
        const line = `printf '%s\\n' ${words.map(quoted).join(" ")}`
        const running = yield* start([shell, "-c", line], { cwd, env: { HOME: cwd, LC_ALL: "C.UTF-8" }, stdin: "" })
        assert.deepStrictEqual([yield* running.ended, running.stderr()], [0, ""])
        assert.deepStrictEqual(running.stdout().split("\n").slice(0, -1), words)
      }))
  })
}
