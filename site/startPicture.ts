/** Runs the demonstration of `npm start`, and draws what it printed as the README's picture. */
import { execFileSync } from "node:child_process"
import { writeFileSync } from "node:fs"
import * as path from "node:path"
import { root } from "./pages.ts"

const demonstration = ["--conditions=effect-lock-source", "examples/kill-and-pause/main.ts"]
const printed = execFileSync(process.execPath, demonstration, { cwd: root, encoding: "utf8" })

// The first line names a temporary folder of this machine.
const output = ["$ npm start", ...printed.replace(/ \(files in .*\)/, "").trimEnd().split("\n")]

const styleOf = (line: string): string => {
  if (/SIG(KILL|STOP)|LockLost|rejects/.test(line) && !line.startsWith("  ok")) return "fault"
  if (line.startsWith("  ok") || line === "all guarantees held") return "ok"
  return line.startsWith(" ") ? "event" : "heading"
}

/** With this many characters in a line, a page shows the picture at about its own size. */
const columns = 90

/** Breaks a long line at a space. The rest continues under the line's last column. */
const wrapped = (line: string): ReadonlyArray<string> => {
  const end = line.lastIndexOf(" ", columns)
  const indent = /^.* {2}(?=\S)/.exec(line.slice(0, end))?.[0].length ?? 0
  if (line.length <= columns || end <= indent) return [line]
  return [line.slice(0, end), ...wrapped(" ".repeat(indent) + line.slice(end + 1))]
}

const lines = output.flatMap((line) => wrapped(line).map((text) => ({ text, style: styleOf(line) })))

const escaped = (text: string): string => text.replaceAll("&", "&amp;").replaceAll("<", "&lt;")

const [margin, characterWidth, lineHeight] = [16, 7.3, 17]
const width = Math.ceil(2 * margin + characterWidth * Math.max(...lines.map(({ text }) => text.length)))
const height = 2 * margin + lineHeight * lines.length

const texts = lines.flatMap(({ style, text }, index) => {
  const place = `x="${margin}" y="${margin + lineHeight * index + 12}"`
  return text === "" ? [] : [`  <text class="${style}" ${place}>${escaped(text)}</text>`]
})

writeFileSync(
  path.join(root, "docs/pictures/start.svg"),
  `<svg xmlns="http://www.w3.org/2000/svg" viewBox="0 0 ${width} ${height}" width="${width}" height="${height}" role="img">
  <title>The output of npm start</title>
  <style>
    text { font: 12px ui-monospace, Menlo, Consolas, "DejaVu Sans Mono", monospace; white-space: pre }
    .heading { fill: #f0f6fc; font-weight: 600 }
    .event { fill: #b7c0ca }
    .fault { fill: #ffa657 }
    .ok { fill: #56d364 }
  </style>
  <rect width="100%" height="100%" rx="6" fill="#161b22"/>
${texts.join("\n")}
</svg>
`
)
