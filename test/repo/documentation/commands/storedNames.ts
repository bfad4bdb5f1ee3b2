/** Puts a lock's names into the commands for a stuck lock, encoded only as their page or doc comment says. */
import { markdownOf } from "../../../support/pages/pages.ts"
import { key } from "./locks.ts"

interface LockName {
  readonly namespace: string
  readonly key: string
}

/** Each backend's encoding changes both names, and no two encodings have the same result. */
export const encodedLock: LockName = { namespace: "EU:shop.{v2}", key: "Order:42/é {100%}" }

export const locks: ReadonlyArray<LockName> = [
  { namespace: "billing", key },
  encodedLock,
  { namespace: "", key: "order:42" }
]

/** Replaces the example's namespace and key in `commands`. The rule of `page` applies, or none without a page. */
export const substitute = (commands: string, page: string | undefined, lock: LockName): string => {
  const sentences = page === undefined ? [] : markdownOf(page).split(/(?<=[.:])\s/)
  const rule = sentences.find((sentence) => sentence.includes("percent-encode"))
  const encodeNamespace = encodingOf(rule)
  const encodeKey = /namespace\sonly/.test(rule ?? "") ? encodingOf(undefined) : encodeNamespace
  return commands.replaceAll("billing", encodeNamespace(lock.namespace)).replaceAll(encodeKey(key), encodeKey(lock.key))
}

const encodingOf = (rule: string | undefined) => (text: string): string => {
  if (rule === undefined) return text
  const listed: ReadonlyArray<string> | null = rule.match(/(?<=`)\S(?=`)/g)
  const isKept = (character: string) => listed === null ? /[a-z0-9_-]/.test(character) : !listed.includes(character)
  return text.replace(
    /./gu,
    (character) =>
      isKept(character) ? character : Buffer.from(character).toString("hex").toUpperCase().replace(/../g, "%$&")
  )
}
