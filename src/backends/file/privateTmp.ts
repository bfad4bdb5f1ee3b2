/**
 * Warns of a lock directory that only one systemd service can see. With `PrivateTmp` or `DynamicUser`, a service has
 * its own `/tmp` and `/var/tmp`, so the same path leads to other locks outside that service.
 */
import * as Effect from "effect/Effect"
import type * as FileSystem from "effect/FileSystem"
import { warning } from "../../internal/common/telemetry/warnOnce.ts"

/** Logs one warning if the mounts of this process show that `directory`, an absolute path, is private. */
export const warnOfPrivateTmp = (fs: FileSystem.FileSystem, directory: string): Effect.Effect<void> =>
  Effect.gen(function*() {
    if (!isWithin(directory, "/tmp") && !isWithin(directory, "/var/tmp")) return
    const mountInfo = yield* Effect.orElseSucceed(fs.readFileString("/proc/self/mountinfo"), () => "")
    if (!isPrivate(directory, parseMounts(mountInfo))) return
    yield* warning((warn) =>
      warn(
        `the locks in ${directory} exclude no process outside this service, because systemd gives it its own /tmp and `
          + "/var/tmp (PrivateTmp or DynamicUser). Choose another directory, in all processes together (on the command "
          + "line: EFFECT_LOCK_URL=file:///var/lib/app/locks)"
      )
    )
  })

// -----------------------------------------------------------------------------
// internal
// -----------------------------------------------------------------------------

/** A line of `mountinfo` (see proc(5)): the directory `root` of the file system on `device` appears at `mountPoint`. */
interface Mount {
  readonly device: string
  readonly root: string
  readonly mountPoint: string
}

const parseMounts = (mountInfo: string): ReadonlyArray<Mount> =>
  mountInfo.split("\n").flatMap((line) => {
    const [, , device, root, mountPoint] = line.split(" ")
    return device === undefined || root === undefined || mountPoint === undefined ? [] : [{ device, root, mountPoint }]
  })

const isWithin = (path: string, parent: string): boolean => `${path}/`.startsWith(`${parent}/`)

const isPrivate = (directory: string, mounts: ReadonlyArray<Mount>): boolean => {
  // A later mount covers an earlier one, as when `BindPaths` shares the lock directory with the machine again.
  const mount = mounts.findLast(({ mountPoint }) => isWithin(directory, mountPoint))
  if (mount === undefined) return false
  if (mount.root.includes("/systemd-private-")) return true
  // With `PrivateTmp=disconnected`, both directories are on one new tmpfs, where `/var/tmp` is named `/var-tmp`.
  return mounts.some(({ device, mountPoint, root }) =>
    device === mount.device && mountPoint === "/var/tmp" && root === "/var-tmp"
  )
}
