// Finds the browser for `npm run site -- --check`.
import { existsSync } from "node:fs"
import * as path from "node:path"

const names = ["chromium", "chromium-browser", "google-chrome", "chrome"]

/** The program that `CHROMIUM` names, or else Chromium or Chrome on the PATH or in its usual place on macOS. */
export const findBrowser = () =>
  process.env.CHROMIUM ?? [
    ...(process.env.PATH ?? "").split(path.delimiter).flatMap((folder) => names.map((name) => path.join(folder, name))),
    "/Applications/Google Chrome.app/Contents/MacOS/Google Chrome"
  ].find((file) => existsSync(file))
