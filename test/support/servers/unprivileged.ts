/** Under root, runs a server that refuses root as the user nobody, and gives that user the server's directory. */
import { chownSync } from "node:fs"

const nobody = 65534

type Command = readonly [string, ...ReadonlyArray<string>]

export const unprivileged = (directory: string, command: Command): Command => {
  if (process.getuid?.() !== 0) return command
  chownSync(directory, nobody, nobody)
  // The death signal again: a change of user clears it.
  const user = ["--reuid", String(nobody), "--regid", String(nobody), "--clear-groups", "--pdeathsig", "KILL"]
  return ["setpriv", ...user, ...command]
}
