// npm run site                            builds the documentation as a static site in site/build/dist
// npm run site -- --check                 builds it, then checks its links and, in a browser, its pages
// npm run site -- --check index locks     the browser visits only these pages
// npm run site -- --picture               runs `npm start` and draws the README's picture of it, then builds
//
// SITE_BASE=/effect-lock/ builds it for a folder on a server.
import { argumentsOf, exitWithHelp } from "../scripts/flags.ts"
import { findBrowser } from "../scripts/setup/browser.mjs"
import { installPackagesOf } from "../scripts/setup/dependencies.mjs"
import { installPrograms } from "../scripts/setup/programs.ts"

const { positionals: [page], values } = argumentsOf(import.meta.filename, {
  check: { type: "boolean" },
  picture: { type: "boolean" }
})
if (!values.check && page !== undefined) exitWithHelp(import.meta.filename, `Unexpected argument '${page}'`)

if (values.picture) await import("./startPicture.ts")
installPackagesOf("site")
if (values.check && findBrowser() === undefined) {
  await installPrograms([{ program: "chromium", apt: "chromium", brew: "chromium" }])
}

// These import packages that may have been installed only now.
await import("./build.ts")
if (values.check) await import("./check.ts")
