import { assert, describe, it } from "@effect/vitest"
import { Effect } from "effect"
import { files, folder, run } from "../../support/commandLine.ts"

describe("acquire, extend and release", { concurrent: true }, () => {
  it.live("separate processes share a lock by its owner's name", () =>
    Effect.gen(function*() {
      const env = { EFFECT_LOCK_URL: `sqlite://${yield* folder}/locks.db?migrate=true` }
      const step = Effect.fnUntraced(function*(line: string, expected = 0, note = /^/) {
        const { code, stderr, stdout } = yield* run(line.split(" "), { env })
        assert.strictEqual(code, expected, `${line}: ${stderr}`)
        assert.match(stderr, note)
        return stdout.trim()
      })
      const fencingToken = yield* step("acquire k --owner run-1 --ttl 1h")
      yield* step("acquire k --owner run-2 --ttl 1h -n", 75, /heldFor=run-1/)
      yield* step("acquire k --owner run-2 --ttl 1h -w 100ms", 80)
      yield* step("extend k --owner run-2 --ttl 1h", 79, /run-2.*held for "run-1"/)
      const receipt = JSON.parse(yield* step("extend k --owner run-1 --ttl 3h --json"))
      assert.include(receipt, { key: "k", owner: "run-1", fencingToken })

      yield* step("break k run-1 --now", 1, /Its owner id is persistent-/)
      yield* step("release k --owner run-2", 0, /held by .*heldFor=run-1/)
      yield* step("release k --owner run-1 --namespace other", 0, /The lock is held in namespace ""/)
      const inspected = yield* step("inspect k")
      assert.match(inspected, /is held for "run-1"[^]*ttl left +[23]h[^]* release .*--owner run-1 k$/)
      assert.notInclude(inspected, "dead")
      assert.match(yield* step("list"), /persistent-.* [23]h.*heldFor=run-1/)

      assert.strictEqual(yield* step("release k --owner run-1 --json"), `{"key":"k","owner":"run-1","released":true}`)
      assert.strictEqual(yield* step("release k --owner run-1", 0, /was not held/), "")
      yield* step("acquire k --owner run-1", 64, /--ttl/)
    }))

  it.live("they need a server that supports them", () =>
    Effect.gen(function*() {
      for (
        const [line, env, expected, advice] of [
          ["acquire k --owner run --ttl 1h", {}, 64, "EFFECT_LOCK_URL"],
          ["release k --owner run", { EFFECT_LOCK_URL: "memory:" }, 64, "EFFECT_LOCK_URL"],
          ["extend k --owner run --ttl 1h", yield* files, 78, "SQLite"]
        ] as const
      ) {
        const { code, stderr } = yield* run(line.split(" "), { env })
        assert.deepStrictEqual([code, stderr.includes(advice)], [expected, true], stderr)
      }
    }))
})
