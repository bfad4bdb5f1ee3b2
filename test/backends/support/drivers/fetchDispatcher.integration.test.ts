/** Each test has its own process, because undici sets its global dispatcher only once. */
import { assert, describe, it } from "@effect/vitest"
import { execFileSync } from "node:child_process"
import { root } from "../../../support/pages/pages.ts"

/** Runs `code` after `setLegacy()`, which sets a dispatcher as undici 6 does. Tests that the last one is in place. */
const assertKept = (code: string): void => {
  const program = `
    import { createRequire } from "node:module"
    import { runPromise } from "effect/Effect"
    const require = createRequire(import.meta.url)
    const driver = (name) => import("./src/backends/support/drivers/" + name + ".ts")
    const { keepingFetchDispatcher: keeping } = await driver("fetchDispatcher")
    const [legacy, current] = [1, 2].map((version) => Symbol.for("undici.globalDispatcher." + version))
    let own
    const setLegacy = () => void (own = globalThis[legacy] = { destroyed: false, dispatch() {} })
    const set = (undici, agent) => (undici.setGlobalDispatcher(new undici[agent]()), own = globalThis[legacy])
    setLegacy()
    if (current in globalThis) throw new Error("undici is already loaded")
    ${code}
    console.log(globalThis[legacy] === own ? "kept" : "replaced", typeof globalThis[current].compose)`
  const output = execFileSync(process.execPath, ["--input-type=module", "-e", program], { cwd: root, encoding: "utf8" })
  assert.strictEqual(output, "kept function\n")
}

describe("the application's dispatcher is kept", () => {
  it.each(Object.entries({
    "when the HTTP client loads": `await runPromise((await driver("nodeHttp")).undici)`,
    // The oldest client does not load undici. After a client that does, the second import has no effect.
    "when the Kubernetes client loads": `
      await runPromise((await driver("kubernetesClient")).kubernetesClient)
      await keeping(() => import("undici"))()`,
    "when another import ends first":
      `await Promise.all([keeping(async () => {})(), keeping(() => import("undici"))()])`,
    "if it is set during the import, before undici loads": `await keeping(() => (setLegacy(), import("undici")))()`,
    "if it is set during the import, after undici has loaded":
      `await keeping(async () => set(await import("undici"), "Agent"))()`,
    "if it is set in the step that loads undici":
      `await keeping(async () => set(require("undici"), "EnvHttpProxyAgent"))()`,
    "if an older undici sets it in that step": `await keeping(async () => (require("undici"), setLegacy()))()`,
    "if it is set after a failed import":
      `await keeping(() => import("missing"))().catch(() => set(require("undici"), "Agent"))`
  }))("%s", (_, code) => assertKept(code))
})
