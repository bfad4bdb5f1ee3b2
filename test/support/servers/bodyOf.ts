import type { IncomingMessage } from "node:http"

/** What came with a request; nothing if its connection was cut in the middle, so that it never came. */
export const bodyOf = async (request: IncomingMessage): Promise<string | undefined> => {
  const chunks: Array<Buffer> = []
  try {
    for await (const chunk of request) chunks.push(chunk)
  } catch {
    return undefined
  }
  return Buffer.concat(chunks).toString("utf8")
}
