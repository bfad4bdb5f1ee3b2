/**
 * The handler of docs/deploying.md, bundled by esbuild, and called as Lambda calls it: frozen between two calls.
 */
import { NodeServices } from "@effect/platform-node"
import { assert, describe, it } from "@effect/vitest"
import { Effect, FileSystem } from "effect"
import { Lock } from "effect-lock"
import * as RedisLock from "effect-lock/layers/Redis"
import { build } from "esbuild"
import { Redis } from "ioredis"
import { readFileSync } from "node:fs"
import * as path from "node:path"
import { pathToFileURL } from "node:url"
import { start } from "../../support/children.ts"
import { blocksOf } from "../../support/pages/CodeBlock.ts"
import { redisServer } from "../../support/servers/RedisServer.ts"
import { isInstalled } from "../../support/servers/ServerProcess.ts"

const root = path.join(import.meta.dirname, "../../..")
const page = "docs/deploying.md"
const { code } = blocksOf(page, readFileSync(path.join(root, page), "utf8"))
  .find(({ code }) => code.includes("export const handler"))!

/** Long enough that a free lock must have been released, and that no request times out on a slow machine. */
const defaults = { ttl: "10 minutes", operationTimeout: "1 minute" } as const

/** It reads each event synchronously, so nothing runs between a response and the next call. */
const lambda = `
  const { readSync, writeSync } = require("node:fs")
  process.env.REDIS_URL = process.argv[2]
  console.log = () => {}
  const { handler } = require("./handler.cjs")
  const serve = async (line = Buffer.alloc(100)) => {
    for (let length; (length = readSync(0, line)) > 0;) {
      const event = JSON.parse(line.toString("utf8", 0, length))
      const { statusCode } = await handler(event, { getRemainingTimeInMillis: () => 900_000 })
      writeSync(1, statusCode + "\\n")
    }
    process.exit()
  }
  serve()
`

describe.skipIf(!isInstalled("redis-server"))("the Lambda handler of the page about deploying", () => {
  it.live(
    "the handler releases before it responds, and works after its connection was closed during a freeze",
    () =>
      Effect.gen(function*() {
        const fs = yield* FileSystem.FileSystem
        const folder = yield* fs.makeTempDirectoryScoped()
        const contents = code.replace("layerConfig({", `$& defaults: Config.succeed(${JSON.stringify(defaults)}),`)
        assert.notStrictEqual(contents, code)
        yield* Effect.promise(() =>
          build({
            stdin: { contents, loader: "ts", resolveDir: root },
            conditions: ["effect-lock-source"],
            bundle: true,
            platform: "node",
            outfile: path.join(folder, "handler.cjs")
          })
        )
        yield* fs.writeFileString(path.join(folder, "lambda.cjs"), lambda)
        const { url } = yield* redisServer()
        const child = yield* start(pathToFileURL(path.join(folder, "lambda.cjs")).href, [url])
        const call = Effect.gen(function*() {
          yield* child.say(JSON.stringify({ month: "2026-11" }))
          yield* child.signal("SIGCONT")
          const [status] = yield* child.hear
          yield* child.signal("SIGSTOP")
          return status
        })
        const key = "books/2026-11"

        assert.strictEqual(yield* call, "200")
        const admin = yield* Effect.acquireRelease(
          Effect.sync(() => new Redis(url)),
          (it) => Effect.sync(() => it.disconnect())
        )
        assert.strictEqual(yield* Effect.promise(() => admin.call("CLIENT", "KILL", "TYPE", "normal")), 1)
        yield* Effect.gen(function*() {
          assert.isEmpty(yield* Lock.inspect(key))
          assert.strictEqual(yield* Lock.guard(call, key), "409")
          assert.strictEqual(yield* call, "200")
          assert.isEmpty(yield* Lock.inspect(key))
        }).pipe(Effect.provide(RedisLock.layer({ url, defaults })))
      }).pipe(Effect.provide(NodeServices.layer))
  )
})
