/**
 * Locks in memory on Cloudflare's workerd.
 */
import * as assert from "node:assert/strict"
import * as path from "node:path"
import { rolldown } from "rolldown"
import type { Project } from "../project.ts"
import { node, tools } from "./matrix.ts"
import { outputOf } from "./processes.ts"
import { memoryOutput } from "./runtimeChecks.ts"

/** Runs `memory.ts` as a worker, whose response is the program's output. */
export const onWorkerd = async (project: Project): Promise<void> => {
  // A worker may wait and print only during a request.
  const worker = `export default {
    fetch: async () => {
      const lines = []
      console.log = (line) => lines.push(line)
      await import("./memory.ts")
      return new Response(lines.join(""))
    }
  }`
  project.write("worker.ts", worker)
  const bundle = await rolldown({ input: path.join(project.folder, "worker.ts"), platform: "browser" })
  await bundle.write({ file: path.join(project.folder, "worker.mjs"), format: "esm", codeSplitting: false })
  const script = `import { convertV4MiniflareOptions, Miniflare } from "${tools}/miniflare/dist/src/index.js"
    const options = { modules: true, scriptPath: "worker.mjs", compatibilityDate: "2026-01-01", cf: false }
    const worker = new Miniflare(convertV4MiniflareOptions(options))
    console.log(await (await worker.dispatchFetch("http://x")).text())
    await worker.dispose()`
  project.write("workers.mjs", script)
  assert.equal(await outputOf(project, node, "workers.mjs"), memoryOutput)
}
