import { assert, describe, it } from "@effect/vitest"
import { Effect, FileSystem } from "effect"
import { warnOfPrivateTmp } from "../../../src/backends/file/privateTmp.ts"
import { disk, open } from "../../support/backends/diskLocks.ts"
import { logged } from "../../support/logged.ts"

const mount = (device: string, root: string, mountPoint: string): string =>
  `100 1 ${device} ${root} ${mountPoint} rw,relatime shared:1 - tmpfs tmpfs rw\n`

const own = "systemd-private-0123456789abcdef0123456789abcdef-backup.service-AbCdEf"
const machine = mount("8:1", "/", "/") + mount("0:30", "/", "/tmp")
const privateTmp = machine + mount("0:30", `/${own}/tmp`, "/tmp") + mount("8:1", `/var/tmp/${own}/tmp`, "/var/tmp")
const disconnected = machine + mount("0:55", "/tmp", "/tmp") + mount("0:55", "/var-tmp", "/var/tmp")

const warnings = (mountInfo: string, directory: string): Effect.Effect<number> => {
  const fs = FileSystem.makeNoop({ readFileString: () => Effect.succeed(mountInfo) })
  return Effect.map(logged(warnOfPrivateTmp(fs, directory)), ({ lines }) => lines.length)
}

describe("a service with its own temporary directories", () => {
  it.live("the layer warns once, and names another directory", () =>
    Effect.gen(function*() {
      const directory = yield* (yield* disk).makeTempDirectoryScoped({ directory: "/tmp", prefix: "effect-lock-" })
      const fs = (real: FileSystem.FileSystem): FileSystem.FileSystem => ({
        ...real,
        readFileString: (path) =>
          path === "/proc/self/mountinfo" ? Effect.succeed(privateTmp) : real.readFileString(path)
      })
      const { lines } = yield* logged(Effect.repeat(open(directory, { fs }), { times: 1 }))
      assert.lengthOf(lines, 1)
      assert.match(lines[0]!, /exclude no process outside this service.*PrivateTmp.*EFFECT_LOCK_URL=file:/)
    }))

  it.effect("a directory in /tmp or /var/tmp is private, on the machine's disk or on a new tmpfs", () =>
    Effect.gen(function*() {
      for (const mountInfo of [privateTmp, disconnected]) {
        for (const directory of ["/tmp/locks", "/var/tmp/app/locks"]) {
          assert.strictEqual(yield* warnings(mountInfo, directory), 1, directory)
        }
      }
    }))

  it.effect("a directory that the machine shares gets no warning", () =>
    Effect.gen(function*() {
      const shared: ReadonlyArray<readonly [mountInfo: string, directory: string]> = [
        ["", "/tmp/locks"],
        [machine, "/tmp/locks"],
        [machine + mount("8:1", "/tmp", "/tmp"), "/tmp/locks"],
        [privateTmp, "/var/lib/app/locks"],
        [privateTmp, "/tmp-locks"],
        [privateTmp + mount("0:30", "/locks", "/tmp/locks"), "/tmp/locks"]
      ]
      for (const [mountInfo, directory] of shared) {
        assert.strictEqual(yield* warnings(mountInfo, directory), 0, mountInfo)
      }
    }))
})
