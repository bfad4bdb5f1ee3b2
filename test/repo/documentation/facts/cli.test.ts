import { assert, it } from "@effect/vitest"
import { Duration } from "effect"
import { maxHolders, maxMetadata } from "../../../../src/backends/records/parts.ts"
import { reservedFor } from "../../../../src/backends/support/freePermits.ts"
import { codes } from "../../../../src/cli/exitCodes.ts"
import { facts, numberIn, read, textIn } from "../facts.ts"

const run = "src/cli/run.ts"
const records = "src/backends/records"
const millisIn = (file: string, pattern: RegExp) => () => Duration.millis(numberIn(file, pattern)())

facts("docs/cli.md", [
  [/Locks live in `(\S+)<uid>`/, () => textIn("src/cli/backendFlags.ts", /`file:\/\/(\S+?)\$\{/)],
  [/survives a crash\. Default `(\d+)s`/, numberIn(run, /defaults\?\.ttl \?\? "(\d+) seconds"/)],
  [/SIGKILL\. Default `(\d+)s`/, () => numberIn(run, /given\.grace, (\d+)\)/)() / 1000],
  [/(\d+) \| Invalid option/, codes.usage],
  [/(\d+) \| Server unreachable/, codes.unavailable],
  [/(\d+) \| A bug/, codes.internal],
  [/(\d+) \| The lock is held/, codes.busy],
  [/(\d+) \| Login refused/, codes.unauthorized],
  [/(\d+) \| Wrong setup/, codes.misconfigured],
  [/(\d+) \| Lock lost; the command was/, codes.lost],
  [/(\d+) \| `--wait` ran out/, codes.waitOver],
  [/(\d+) \| Lock lost; the command could not/, codes.unstoppable],
  [/(\d+) \| `--at-most-for` ran out/, codes.overran]
])

it("docs/cli.md lists every exit code", () => {
  const listed = [...read("docs/cli.md").matchAll(/^\| ([\d, ]+) \|/gm)].flatMap(([, cell = ""]) => cell.split(", "))
  assert.sameMembers(listed.map(Number), Object.values<number>(codes))
})

facts("docs/adding-a-backend.md", [
  [/At most (\d+) characters/, numberIn("src/testing/RecordLaws.ts", /names of up to (\d+) characters/)],
  [/`minTtl` \(default ([^)]+)\)/, () => textIn("src/layers/Records.ts", /minTtl = "([^"]+)"/)],
  [/at most (\d+) holders/, maxHolders],
  [/keeps (\S+) bytes of metadata/, maxMetadata],
  [/keeps the lock for it for (\d+ seconds)/, Duration.millis(reservedFor)],
  [/a ttl and (\d+ seconds)/, millisIn(`${records}/expiry.ts`, /minAge = -([\d_]+)/)],
  [/The minimum is (a day)/, millisIn(`${records}/backend.ts`, /const day = ([\d_]+)/)]
])
