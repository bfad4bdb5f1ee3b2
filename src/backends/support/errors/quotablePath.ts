/**
 * Keeps credentials out of errors that name a file. Users sometimes pass a file's content where its path belongs.
 */

/** Whether `path` looks like the content of a credentials file. Use the result only to choose what to print. */
export const looksLikeContent = (path: string): boolean =>
  contentPatterns.some((pattern) => pattern.test(path)) || hasBase64(path)

/** Returns `path`, or a placeholder if it looks like the content of a credentials file. */
export const quotablePathOf = (path: string): string => looksLikeContent(path) ? placeholder : path

/** Like `quotablePathOf`, for a token's file. A token may be any text, so a long name with a digit is hidden too. */
export const quotableTokenPathOf = (path: string): string => {
  const name = path.split(/[/\\]/).at(-1) ?? ""
  const mayBeToken = name.length >= 16 && /\d/.test(name) && !/\.[a-z]{2,5}$/.test(name)
  return mayBeToken ? placeholder : quotablePathOf(path)
}

// -----------------------------------------------------------------------------
// internal
// -----------------------------------------------------------------------------

const placeholder = "<redacted: it looks like a file's content, not its path>"

const contentPatterns: ReadonlyArray<RegExp> = [
  /\n./, // several lines
  /["']\s*:|: |\{\w+:/, // JSON or YAML, even if a shell has removed the quotes
  /-----BEGIN|LS0tLS1/, // PEM, and PEM in base64
  /eyJ[\w-]{16}/, // a JWT
  /[A-Za-z\d+/]{20}==?\s*$/, // padded base64
  /[^/\\:;]{256}/ // too long for a file's name
]

// A path can consist of base64's characters too, but it has more slashes and fewer capitals.
const hasBase64 = (text: string): boolean =>
  Array.from(text.matchAll(/(?=([A-Za-z\d+/]{48}))/g)).some(([, run = ""]) =>
    countOf(/[A-Z]/g, run) >= 14 && countOf(/\//g, run) <= 3
  )

const countOf = (pattern: RegExp, text: string): number => text.match(pattern)?.length ?? 0
