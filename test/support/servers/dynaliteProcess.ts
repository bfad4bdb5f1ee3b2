/** Runs dynalite on the host and port in its arguments. Unlike dynalite's own command, it survives cut connections. */
import type { Server } from "node:http"
import { createRequire } from "node:module"

const dynalite: (options: { readonly createTableMs: number }) => Server = createRequire(import.meta.url)("dynalite")
const [host, port] = process.argv.slice(2)

dynalite({ createTableMs: 0 })
  // dynalite's listener throws the error of an aborted request, which would end the process.
  .on("request", (request) => request.removeAllListeners("error"))
  .listen(Number(port), host)
