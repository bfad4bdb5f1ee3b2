/**
 * The text of CHANGELOG.md: its first section is what is unreleased, or, just after a release, that release.
 */

/** What stands under its first heading. */
export const latest = (changelog: string): { readonly title: string; readonly text: string } => {
  const [, section = ""] = changelog.split(/^## /m)
  const end = section.indexOf("\n")
  return { title: section.slice(0, end), text: section.slice(end).trim() }
}

/** With what was unreleased under a version's number. */
export const released = (changelog: string, version: string, day: string): string => {
  const { text, title } = latest(changelog)
  if (title !== "Unreleased" || text === "") throw new Error("CHANGELOG.md says nothing under \"Unreleased\"")
  return changelog.replace("## Unreleased\n", `## ${version}, ${day}\n`)
}
