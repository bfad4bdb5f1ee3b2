/** Makes a Node process behave as on macOS. Its pid and its signals stay real. */

export interface SimulatedMac {
  readonly host?: string
  /** In seconds since 1970. */
  readonly bootTime?: number
  readonly platform?: string
}

/** Node's flags for a process that has no `/proc`, and reports this platform, host name and boot time. */
export const onMac = (
  { bootTime = 1_700_000_000, host = "laptop.local", platform = "darwin" }: SimulatedMac = {}
): ReadonlyArray<string> => {
  const preload = `
    import fs from "node:fs"
    import { syncBuiltinESMExports } from "node:module"
    import os from "node:os"
    Object.defineProperty(process, "platform", { value: ${JSON.stringify(platform)} })
    os.hostname = () => ${JSON.stringify(host)}
    os.uptime = () => Math.floor(Date.now() / 1000) - ${bootTime}
    for (const name of ["exists", "readFile", "readdir", "readlink"].flatMap((name) => [name, name + "Sync"])) {
      const real = fs[name]
      fs[name] = (path, ...rest) => real(/^\\/proc\\b/.test(path) ? "/no-such-folder" + path : path, ...rest)
    }
    syncBuiltinESMExports()`
  return ["--import", `data:text/javascript,${encodeURIComponent(preload)}`]
}
