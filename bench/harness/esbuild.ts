/** Bundles a program with the esbuild that is installed beside the peers. */
import { createRequire } from "node:module"
import { pathToFileURL } from "node:url"

/** Returns a minified ES module for Node. The imports of `contents` are resolved from `folder`. */
export type Bundle = (contents: string, folder: string, external: ReadonlyArray<string>) => Promise<Buffer>

/** The export conditions of this process. */
const conditions = process.execArgv.flatMap((arg) => /^--conditions=(.+)/.exec(arg)?.slice(1) ?? [])

/** Undefined if the bundler is not installed. */
export const bundler = async (): Promise<Bundle | undefined> => {
  const require = createRequire(new URL("../peers/package.json", import.meta.url))
  let file: string
  try {
    file = require.resolve("esbuild")
  } catch {
    return undefined
  }
  const { default: esbuild } = await import(pathToFileURL(file).href)
  return async (contents, folder, external) => {
    const { outputFiles } = await esbuild.build({
      stdin: { contents, resolveDir: folder, sourcefile: "entry.js" },
      bundle: true,
      minify: true,
      write: false,
      logLevel: "silent",
      format: "esm",
      platform: "node",
      target: "node26",
      external,
      legalComments: "none",
      conditions
    })
    return Buffer.from(outputFiles[0].contents)
  }
}
