/**
 * Removes the secrets of URLs from an error's text. It does not parse them, because errors often quote invalid URLs.
 */

/** Replaces each URL's login and query with `<redacted>`, in linear time. A URL ends at the next whitespace. */
export const redactUrls = (text: string): string => text.replace(/\S+/g, redactWord)

// -----------------------------------------------------------------------------
// internal
// -----------------------------------------------------------------------------

const mask = "<redacted>"

/** A user name ends at `:` or `@`. This leaves out paths such as `file:///app/node_modules/@scope`. */
const loginStart = /(?<=:\/\/)[^/?#:@]*[:@]/

/** A query needs no scheme before it. A `?` that precedes punctuation is a placeholder in SQL, or ends a question. */
const queryStart = /(?<=\?)[^.,;:)'"`?]/

const redactWord = (word: string): string => {
  const query = word.search(queryStart)
  const withoutQuery = query === -1 ? word : word.slice(0, query) + mask
  const [login, loginEnd] = [word.search(loginStart), word.lastIndexOf("@")]
  if (login === -1 || loginEnd < login) return withoutQuery
  // Either the password contains a `?` or the query contains an `@`, so no later part is known to be safe.
  if (query !== -1 && query <= loginEnd) return word.slice(0, Math.min(login, query)) + mask
  return word.slice(0, login) + mask + withoutQuery.slice(loginEnd)
}
