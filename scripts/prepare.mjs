// The script `postprepare`: builds the package for an install by a git URL. For that, npm makes a clone, runs `npm install`
// in it, and packs it without the script `prepack`.
//
// It is not the script `prepare`, because npm warns of that one whenever the package file is installed.
//
// `npm install` in any other clone builds too, unless there is a `dist`. `npm ci`, which the set-up uses, does not.
import { spawnSync } from "node:child_process"
import { existsSync } from "node:fs"
import * as path from "node:path"

const root = path.dirname(import.meta.dirname)

if (process.env.npm_command !== "ci" && !existsSync(path.join(root, "dist"))) {
  const { error, status } = spawnSync("npm", ["run", "--silent", "prepack"], {
    cwd: root,
    stdio: "inherit",
    shell: process.platform === "win32"
  })
  if (error !== undefined) console.error(`npm could not be run: ${error.message}`)
  process.exitCode = status ?? 1
}
