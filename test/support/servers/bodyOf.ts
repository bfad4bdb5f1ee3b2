import type { IncomingMessage } from "node:http"

/** A request's body, or nothing if the connection was cut before its end. */
export const bodyOf = async (request: IncomingMessage): Promise<string | undefined> => {
  const chunks: Array<Buffer> = []
  try {
    for await (const chunk of request) chunks.push(chunk)
  } catch {
    return undefined
  }
  return Buffer.concat(chunks).toString("utf8")
}
