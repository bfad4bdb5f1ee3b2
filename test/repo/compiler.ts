import type { ChildProcess } from "node:child_process"
import { API } from "typescript/unstable/sync"

/**
 * Starts TypeScript's compiler, in a process that ends silently.
 *
 * In TypeScript 7.0, `close` sends SIGTERM, on which that process sometimes prints "context canceled" to our stderr.
 * The API has no option for the signal, so this reaches for the process. It can go when `close` is silent.
 */
export const startCompiler = (options: ConstructorParameters<typeof API>[0]): API => {
  const api = new API(options)
  const { child } = (api as unknown as { client: { channel: { child: ChildProcess } } }).client.channel
  child.kill = child.kill.bind(child, "SIGKILL")
  return api
}
