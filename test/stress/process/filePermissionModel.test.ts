import { NodeServices } from "@effect/platform-node"
import { assert, describe, it } from "@effect/vitest"
import { Effect, FileSystem } from "effect"
import { start } from "../../support/children.ts"

describe("locks in files under Node's permission model", () => {
  it.live("the file layer needs the rights to read and write its directory, and rejects durable: true", () =>
    Effect.gen(function*() {
      const fs = yield* FileSystem.FileSystem
      const directory = yield* fs.makeTempDirectoryScoped({ prefix: "effect-lock-" })
      const say = (args: ReadonlyArray<string>, ...flags: ReadonlyArray<string>) =>
        start(
          import.meta.resolve("./restrictedWorker.ts"),
          [directory, ...args],
          ["--permission", "--allow-fs-read=*", ...flags]
        ).pipe(
          Effect.flatMap(({ hear }) => hear),
          Effect.map((words) => words.join(" "))
        )
      const write = `--allow-fs-write=${directory}/*`
      assert.match(yield* say([]), /Misconfigured: .*--allow-fs-write=DIR/)
      assert.strictEqual(yield* say([], write), "done")
      assert.match(yield* say(["durable"], write), /Misconfigured: .*durable: true can't be used with it/)
    }).pipe(Effect.scoped, Effect.provide(NodeServices.layer)))
})
