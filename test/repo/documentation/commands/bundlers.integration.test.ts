/** The pages' commands for esbuild and Vite make bundles that take a lock without node_modules. */
import { assert, it } from "@effect/vitest"
import { Effect } from "effect"
import { mkdirSync, symlinkSync, unlinkSync, writeFileSync } from "node:fs"
import * as path from "node:path"
import { root } from "../../../support/pages/pages.ts"
import { redisServer } from "../../../support/servers/RedisServer.ts"
import { blockWith, inlineCode, lacksAny, quoted, shell, shellWith, temporaryFolder } from "./terminal.ts"

const page = "docs/deploying.md"

/** Resolves the package to its sources, so that the tests need no build. */
const condition = "effect-lock-source"

const esbuild = shellWith("esbuild", `--conditions=${condition}`)

const viteConfig = { ssr: { noExternal: true, resolve: { conditions: [condition, "node"] } } }

const cases = [
  { bundle: "main.cjs", paste: esbuild, command: inlineCode(page, "esbuild main.ts") },
  { bundle: "main.mjs", paste: esbuild, command: blockWith(page, "esbuild main.ts") },
  { bundle: "dist/main.mjs", paste: shellWith("vite"), command: inlineCode(page, "vite build") }
]

const program = `
  import * as RedisLock from "effect-lock/layers/Redis"
  import { fromLayer } from "effect-lock/promises"
  const locks = fromLayer(RedisLock.layer({ url: process.argv[2] }))
  locks.withLock("books", () => console.log("closing the books")).finally(() => locks.close())
`

for (const { bundle, command, paste } of cases) {
  it.live.skipIf(lacksAny("redis-server"))(
    `the command for ${bundle} makes a bundle that takes a lock`,
    () =>
      Effect.gen(function*() {
        const folder = yield* temporaryFolder
        const link = path.join(folder, "node_modules/effect-lock")
        mkdirSync(path.dirname(link))
        symlinkSync(root, link)
        writeFileSync(path.join(folder, "main.ts"), program)
        writeFileSync(path.join(folder, "package.json"), "{}")
        writeFileSync(path.join(folder, "vite.config.mjs"), `export default ${JSON.stringify(viteConfig)}`)
        yield* paste(`cd ${quoted(folder)}\n${command}`)
        unlinkSync(link)
        const { url } = yield* redisServer()
        assert.include(yield* shell(folder)(quoted(process.execPath, bundle, url)), "closing the books")
      })
  )
}
