/**
 * The packed package, installed in an empty project, runs a program with locks in memory on each runtime: the oldest
 * and the newest supported Node, Deno, Bun and Cloudflare's workerd. Its command line runs on Node.
 */
import { spawnSync } from "node:child_process"
import { cpSync, mkdirSync, readFileSync, rmSync, writeFileSync } from "node:fs"
import { tmpdir } from "node:os"
import * as path from "node:path"
import { rolldown } from "rolldown"
import { type Complaints, root, tarball } from "./project.ts"

const tools = path.join(import.meta.dirname, "runtimes/node_modules")
const folder = path.join(tmpdir(), `effect-lock-runtimes-${process.pid}`)
const run = (program: string, args: ReadonlyArray<string>) => {
  const { error, status, stderr, stdout } = spawnSync(program, args, {
    cwd: folder,
    encoding: "utf8",
    env: { ...process.env, NO_COLOR: "1" }
  })
  return status === 0 ? stdout.trim() : `${error?.message ?? ""}${stdout}${stderr}`.trim()
}

/** Runs the program as a worker, whose response is the program's output. */
const onWorkers = async (): Promise<string> => {
  // A worker may wait and print only during a request.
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

const outputs: Readonly<Record<string, () => Promise<string> | string>> = {
  "Node 22.19": () => run(node("node22"), ["memory.ts"]),
  "Node 24": () => run(process.execPath, ["memory.ts"]),
  "the command line on Node 22.19": () => commandLine(node("node22")),
  "the command line on Node 24": () => commandLine(process.execPath),
  Deno: () => run(path.join(tools, ".bin/deno"), ["run", "--allow-all", "memory.ts"]),
  Bun: () => run(path.join(tools, ".bin/bun"), ["memory.ts"]),
  workerd: onWorkers
}

export const runtimes = async (): Promise<Complaints> => {
  mkdirSync(folder)
  try {
    const { version } = JSON.parse(readFileSync(path.join(root, "node_modules/effect/package.json"), "utf8"))
    writeFileSync(path.join(folder, "package.json"), JSON.stringify({ private: true, type: "module" }))
    run("npm", ["install", "--no-audit", "--no-fund", await tarball(), `effect@${version}`])
    cpSync(path.join(root, "test/repo/package/memory.ts"), path.join(folder, "memory.ts"))
    const complaints: Array<string> = []
    for (const [name, outputOf] of Object.entries(outputs)) {
      const output = await outputOf()
      if (output !== expected) complaints.push(`${name}: ${output}`)
    }
    return complaints
  } finally {
    rmSync(folder, { recursive: true, force: true })
  }
}
