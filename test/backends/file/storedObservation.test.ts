/** An observation that one process stores for the next. */
import { assert, describe, it } from "@effect/vitest"
import { Effect, Path, PlatformError } from "effect"
import type { FileStore } from "../../../src/backends/file/disk.ts"
import { observationName, parse, recordName } from "../../../src/backends/file/fileNames.ts"
import { unchangedFor } from "../../../src/backends/file/storedObservation.ts"
import { Disk, fileSystemOf, missing, type Step } from "../../support/backends/modelDisk.ts"

const directory = "/locks/l-k"
const observation = { generation: "1700000000000001", mtime: 9000, length: 6 }

describe("a stored observation", () => {
  it.effect("an observation does not seem old if the clock is set back between reading the time and storing it", () =>
    Effect.gen(function*() {
      const disk = new Disk(1)
      for (const made of ["/locks/tmp", directory]) disk.makeDirectory(made)
      disk.put(`${directory}/${recordName(observation.generation)}`, "record", observation.mtime)
      let wall = 10_000
      const step: Step = (method, _, run) =>
        Effect.suspend(() => {
          if (method === "link") {
            // Another process stores its observation first, just after the clock was set back.
            wall = 5000
            disk.put(`${directory}/${observationName(observation)}`, JSON.stringify({ boot: "", millis: 0 }), wall)
          }
          const answer = run()
          return PlatformError.isPlatformError(answer) ? Effect.fail(answer) : Effect.succeed(answer)
        })
      const store = {
        fs: fileSystemOf(disk, step, () => wall, { readFileString: () => Effect.fail(missing) }),
        path: yield* Path.Path,
        self: { bootId: "", pidNs: "" },
        freshPath: () => "/locks/tmp/ours",
        scope: yield* Effect.scope
      } as unknown as FileStore
      assert.strictEqual(yield* unchangedFor(store, directory, parse(disk.names(directory)), observation), 0)
    }).pipe(Effect.provide(Path.layer)))
})
