import type { ChildProcess } from "node:child_process"
import { API } from "typescript/sync"

/**
 * Starts TypeScript's compiler, in a process that ends silently.
 *
 * `close` sends SIGTERM, on which that process can print "context canceled" to our stderr.
 * The API has no option for the signal, so this reaches for the process. It can go when `close` is silent.
 */
export const startCompiler = (options: ConstructorParameters<typeof API>[0]): API => {
  const api = new API(options)
  const { child } = (api as unknown as { client: { channel: { child: ChildProcess } } }).client.channel
  child.kill = child.kill.bind(child, "SIGKILL")
  return api
}
