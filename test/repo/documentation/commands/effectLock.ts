/** Helpers that run the pages' commands for `effect-lock`. */
import { Effect, type Scope } from "effect"
import { mkdirSync, writeFileSync } from "node:fs"
import * as path from "node:path"
import { program } from "../../../support/commandLine.ts"
import { blockWith, quoted, shell, temporaryFolder, type Terminal } from "./terminal.ts"

/** A shell in a project that has the command. */
export const project = (env: Readonly<Record<string, string>>): Effect.Effect<Terminal, never, Scope.Scope> =>
  Effect.map(temporaryFolder, (folder) => {
    const bin = path.join(folder, "node_modules/.bin")
    mkdirSync(bin, { recursive: true })
    writeFileSync(path.join(bin, "effect-lock"), `#!/bin/sh\nexec ${quoted(...program)} "$@"\n`, { mode: 0o755 })
    const npm = { npm_config_offline: "true", npm_config_update_notifier: "false" }
    return shell(folder, { PATH: `${bin}${path.delimiter}${process.env["PATH"]}`, ...npm, ...env })
  })

export const lineWith = (page: string, words: string): string =>
  blockWith(page, words).split("\n").find((line) => line.includes(words))!

/** Replaces the command's URL as a reader would: inside the page's own quotes. */
export const withUrl = (command: string, url: string): string => command.replace(/(?<=--url ['"]?)[^\s'"]+/, url)
