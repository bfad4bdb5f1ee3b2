import { spawnSync } from "node:child_process"
import { statSync } from "node:fs"

/** Gives root's files in a clone to the clone's owner, who could otherwise not build again after a run under sudo. */
export const restoreOwnership = (clone: string): void => {
  const { gid, uid } = statSync(clone)
  if (uid === 0) return
  // A file with several hard links can also be in root's package cache.
  const ofRoot = ["-user", "0", "(", "-type", "d", "-o", "-links", "1", ")"]
  spawnSync("find", [clone, "-xdev", ...ofRoot, "-execdir", "chown", "-h", `${uid}:${gid}`, "{}", "+"], {
    stdio: "inherit",
    // `-execdir` refuses a PATH that has a relative entry.
    env: { PATH: "/usr/bin:/bin:/usr/sbin" }
  })
}
