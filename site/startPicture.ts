/** Runs the demonstration of `npm start`, and draws what it printed as the README's picture. */
import { execFileSync } from "node:child_process"
import { writeFileSync } from "node:fs"
import * as path from "node:path"
import { root } from "./pages.ts"

const demonstration = ["--conditions=effect-lock-source", "examples/kill-and-pause/main.ts"]
const printed = execFileSync(process.execPath, demonstration, { cwd: root, encoding: "utf8" })

// The first line names a temporary folder of this machine.
const lines = ["$ npm start", ...printed.replace(/ \(files in .*\)/, "").trimEnd().split("\n")]

const styleOf = (line: string): string => {
  if (/SIG(KILL|STOP)|LockLost|refuses/.test(line) && !line.startsWith("  ok")) return "fault"
  if (line.startsWith("  ok") || line === "all promises held") return "ok"
  return line.startsWith(" ") ? "event" : "heading"
}

const escaped = (text: string): string => text.replaceAll("&", "&amp;").replaceAll("<", "&lt;")

const [margin, characterWidth, lineHeight] = [16, 7.3, 17]
const width = Math.ceil(2 * margin + characterWidth * Math.max(...lines.map(({ length }) => length)))
const height = 2 * margin + lineHeight * lines.length

const texts = lines.flatMap((line, index) => {
  const place = `x="${margin}" y="${margin + lineHeight * index + 12}"`
  return line === "" ? [] : [`  <text class="${styleOf(line)}" ${place}>${escaped(line)}</text>`]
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
