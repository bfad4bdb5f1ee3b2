/**
 * `npm run runtimes`: the packed package, installed in an empty project, runs a program with locks in memory on each
 * runtime: the oldest and the newest Node that are supported, Deno, Bun, and the one of Cloudflare's workers. Its command
 * line runs on Node.
 */
import { spawnSync } from "node:child_process"
import { cpSync, mkdtempSync, readdirSync, readFileSync, rmSync, writeFileSync } from "node:fs"
import { tmpdir } from "node:os"
import * as path from "node:path"
import { rolldown } from "rolldown"

const root = path.join(import.meta.dirname, "../..")
const tools = path.join(import.meta.dirname, "runtimes/node_modules")
const folder = mkdtempSync(path.join(tmpdir(), "effect-lock-runtimes-"))
const run = (program: string, args: ReadonlyArray<string>, cwd = folder) => {
  const { error, status, stderr, stdout } = spawnSync(program, args, {
    cwd,
    encoding: "utf8",
    env: { ...process.env, NO_COLOR: "1" }
  })
  return status === 0 ? stdout.trim() : `${error?.message ?? ""}${stdout}${stderr}`.trim()
}

/** As a worker: what the program says is its answer. */
const onWorkers = async (): Promise<string> => {
  // Workers may wait and print within a request only.
  const worker = `export default {
    fetch: async () => {
      const lines = []
      console.log = (line) => lines.push(line)
      await import("./memory.ts")
      return new Response(lines.join(""))
    }
  }`
  writeFileSync(path.join(folder, "worker.ts"), worker)
  const bundle = await rolldown({ input: path.join(folder, "worker.ts"), platform: "browser" })
  await bundle.write({ file: path.join(folder, "worker.mjs"), format: "esm", codeSplitting: false })
  const script = `import { Miniflare } from "${tools}/miniflare/dist/src/index.js"
    const worker = new Miniflare({ modules: true, scriptPath: "worker.mjs", compatibilityDate: "2026-01-01" })
    console.log(await (await worker.dispatchFetch("http://x")).text())
    await worker.dispose()`
  writeFileSync(path.join(folder, "workers.mjs"), script)
  return run(process.execPath, ["workers.mjs"])
}

const node = (name: string) => path.join(tools, name, "bin/node")

const expected = "held 1, then free"
const commandLine = (node: string) =>
  run(node, ["node_modules/effect-lock/dist/bin/effect-lock.mjs", "run", "k", "--", "echo", expected])

const runtimes: Readonly<Record<string, () => Promise<string> | string>> = {
  "Node 22.19": () => run(node("node22"), ["memory.ts"]),
  "Node 24": () => run(process.execPath, ["memory.ts"]),
  "the command line on Node 22.19": () => commandLine(node("node22")),
  "the command line on Node 24": () => commandLine(process.execPath),
  Deno: () => run(path.join(tools, ".bin/deno"), ["run", "--allow-all", "memory.ts"]),
  Bun: () => run(path.join(tools, ".bin/bun"), ["memory.ts"]),
  workerd: onWorkers
}

try {
  run("npm", ["pack", "--silent", "--pack-destination", folder], root)
  const tarball = readdirSync(folder).find((file) => file.endsWith(".tgz"))
  const { version } = JSON.parse(readFileSync(path.join(root, "node_modules/effect/package.json"), "utf8"))
  writeFileSync(path.join(folder, "package.json"), JSON.stringify({ private: true, type: "module" }))
  run("npm", ["install", "--no-audit", "--no-fund", `./${tarball}`, `effect@${version}`])
  cpSync(path.join(root, "test/repo/package/memory.ts"), path.join(folder, "memory.ts"))
  for (const [name, answer] of Object.entries(runtimes)) {
    const said = await answer()
    const isGood = said === expected
    console.log(`${name}: ${isGood ? "ok" : said}`)
    if (!isGood) process.exitCode = 1
  }
} finally {
  rmSync(folder, { recursive: true, force: true })
}
