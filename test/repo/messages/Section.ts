/** A section of messages.txt, and how messages are made comparable between runs. */

/** A situation, and its error or log line. */
export type Entry = readonly [situation: string, reported: { readonly message: string } | string]

/** The entries of one subject, in the order of the file. */
export type Section = ReadonlyArray<Entry>

/** The lock that all messages are about, as it might be in a program. */
export const key = "invoices/2026-11"
export const metadata = { host: "db-1", job: "close the books" }

// Replaces values that differ between runs and machines with typical ones.
const changing: ReadonlyArray<readonly [RegExp, string]> = [
  [/\b(127\.0\.0\.1|localhost):\d{4,5}/g, "$1:12345"],
  [/\b[0-9a-f]{32}\b/g, "7d4a07c83d06db87f4c026c991468866"],
  [/\b20\d\d-\d\d-\d\dT\d\d:\d\d:\d\d\.\d{3}Z/g, "2026-11-21T00:40:00.000Z"],
  [/\/\S*effect-lock-messages-[^/\s"]+/g, "/var/lib/app"]
]

/** Replaces measured times and process ids with typical ones. */
export const asIfTimed = (message: string): string =>
  message.replace(/(ttl left: )[^,.]+/, "$129s")
    .replace(/pid=\d+/, "pid=4711")
    .replace(/Gave up (at once|after [^,:]+)/, "Gave up after 12ms")
    .replace(/within \d+m?s( \d+ms)?/g, "within 1s 300ms")

/** The section as text: each situation, and below it the message. */
export const textOf = (section: Section): string =>
  section.map(([situation, reported]) => {
    const message = typeof reported === "string" ? reported : reported.message
    return `${situation}\n    ${changing.reduce((text, [what, as]) => text.replace(what, as), message)}\n`
  }).join("")
