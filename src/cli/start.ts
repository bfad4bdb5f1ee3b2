#!/usr/bin/env node
/**
 * The executable's entry point. It refuses an old Node, turns on Node's compile cache, and loads `main.ts`.
 * This file imports almost nothing, so that an old Node can load it and print the refusal.
 */
import * as Module from "node:module"
import { cacheFolder } from "./cacheFolder.ts"

// Without a handler, this signal opens Node's debugger.
process.on("SIGUSR1", () => {})

// Check only Node itself. Bun and Deno also set `process.versions.node`, but that number does not say what they support.
const { bun, deno, node } = process.versions
if (bun === undefined && deno === undefined && Number.parseInt(node) < 26) {
  process.stderr.write(`effect-lock: needs Node 26 or newer, and this is ${process.version}\n`)
  process.exit(78)
}

// If either variable is set, the user has already configured Node's compile cache. Deno has no such cache.
const hasCompileCache = typeof Module.enableCompileCache === "function"
if (hasCompileCache && !process.env["NODE_COMPILE_CACHE"] && process.env["NODE_DISABLE_COMPILE_CACHE"] === undefined) {
  const folder = cacheFolder(process.env)
  if (folder !== undefined) Module.enableCompileCache(folder)
}

await import("./main.ts")
