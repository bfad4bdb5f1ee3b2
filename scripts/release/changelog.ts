/**
 * Reads and rewrites CHANGELOG.md. Its first section is "Unreleased" or, just after a release, that release.
 */

/** The first section. */
export const latest = (changelog: string): { readonly title: string; readonly text: string } => {
  const [, section = ""] = changelog.split(/^## /m)
  const end = section.indexOf("\n")
  return { title: section.slice(0, end), text: section.slice(end).trim() }
}

/** Replaces the heading "Unreleased" with a version and its date. */
export const released = (changelog: string, version: string, day: string): string => {
  const { text, title } = latest(changelog)
  if (title !== "Unreleased" || text === "") throw new Error("CHANGELOG.md has nothing under \"Unreleased\"")
  return changelog.replace("## Unreleased\n", `## ${version}, ${day}\n`)
}
