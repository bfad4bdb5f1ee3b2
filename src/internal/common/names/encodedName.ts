/**
 * Encodes names such as keys and namespaces as file names. Two different names never share a file, even on a
 * case-insensitive disk, and no name escapes its directory.
 */
import * as Effect from "effect/Effect"

const utf8 = new TextEncoder()
const plain = /^[a-z0-9_-]*$/
const escaped = /^(?:[a-z0-9_-]|%[0-9A-F]{2})*$/

/** The longest encoded text that is used as it is; longer ones are hashed. */
export const maxEncodedLength = 200

/**
 * Keeps `[a-z0-9_-]`, and writes every other byte of the UTF-8 text as `%XX`.
 *
 * Upper case is escaped because some disks ignore case. `.` is escaped because names like `..`, `.lock` and `nul.txt`
 * have special meanings. If `a` starts with `b`, then `encode(a)` starts with `encode(b)`.
 */
export const encode = (text: string): string => {
  if (plain.test(text)) return text
  let encoded = ""
  for (const byte of utf8.encode(text)) {
    const character = String.fromCharCode(byte)
    encoded += plain.test(character) ? character : `%${byte.toString(16).toUpperCase().padStart(2, "0")}`
  }
  return encoded
}

/** The reverse of `encode`; `undefined` for a text that `encode` never returns. */
export const decode = (encoded: string): string | undefined => {
  if (!escaped.test(encoded)) return undefined
  const bytes: Array<number> = []
  for (let at = 0; at < encoded.length; at++) {
    if (encoded[at] === "%") {
      bytes.push(Number.parseInt(encoded.slice(at + 1, at + 3), 16))
      at += 2
    } else bytes.push(encoded.charCodeAt(at))
  }
  const text = new TextDecoder("utf-8", { ignoreBOM: true }).decode(new Uint8Array(bytes))
  return encode(text) === encoded ? text : undefined
}

/**
 * Returns the file name `<kind>-<encoded text>`, or `<kind>h-<sha256>` if the encoded text is longer than `maxLength`.
 * To keep the two forms from colliding, never use two kinds that differ only by a final `h`, such as `k` and `kh`.
 */
export const fileName = (kind: string, text: string, maxLength = maxEncodedLength): Effect.Effect<string> => {
  const encoded = encode(text)
  if (encoded.length <= maxLength) return Effect.succeed(`${kind}-${encoded}`)
  return Effect.sync(() => `${kind}h-${sha256(text)}`)
}

/** The digest of the UTF-8 text in hexadecimal. An import of `node:crypto` would break a browser's bundle. */
export const sha256 = (text: string): string =>
  process.getBuiltinModule("node:crypto").createHash("sha256").update(text).digest("hex")
