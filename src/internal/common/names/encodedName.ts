/**
 * Encodes names such as keys and namespaces as file names. Two different names never share a file, even on a
 * case-insensitive disk, and no name escapes its directory.
 */
import * as Effect from "effect/Effect"
import * as Result from "effect/Result"

const utf8 = new TextEncoder()
const plain = /^[a-z0-9_-]*$/
const toEscape = /[^a-z0-9_-]/gu

/** The longest encoded text that is used as it is; longer ones are hashed. */
export const maxEncodedLength = 200

/**
 * Keeps `[a-z0-9_-]`, and writes every other byte of the UTF-8 text as `%XX`.
 *
 * Upper case is escaped because some disks ignore case. `.` is escaped because names like `..`, `.lock` and `nul.txt`
 * have special meanings. If `a` starts with `b`, then `encode(a)` starts with `encode(b)`.
 */
export const encode = (text: string): string => plain.test(text) ? text : text.replace(toEscape, escapeCharacter)

const escapeCharacter = (character: string): string => {
  const code = character.charCodeAt(0)
  return code < 0x80 ? escapeByte(code) : Array.from(utf8.encode(character), escapeByte).join("")
}

const escapeByte = (byte: number): string => `%${byte.toString(16).toUpperCase().padStart(2, "0")}`

/** The reverse of `encode`; `undefined` for a text that `encode` never returns. */
export const decode = (encoded: string): string | undefined => {
  const text = Result.getOrUndefined(Result.try(() => decodeURIComponent(encoded)))
  return text !== undefined && encode(text) === encoded ? text : undefined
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
