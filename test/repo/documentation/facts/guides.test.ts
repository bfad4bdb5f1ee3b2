import { Duration, Result } from "effect"
import { aliveFor } from "../../../../src/backends/sql/places.ts"
import { maxStarts } from "../../../../src/internal/job/rule.ts"
import * as LockOptions from "../../../../src/LockOptions.ts"
import { mostWaiters } from "../../../../src/Status.ts"
import { facts, lowestVersionOf, numberIn, read, textIn } from "../facts.ts"

/** The options that a backend without defaults or limits gets. */
const resolved = (options: LockOptions.LockOptions = {}) =>
  Result.getOrThrow(LockOptions.resolve({ minTtl: 0, granularity: 0 }, options, undefined, undefined))

const ttl = () => Duration.millis(resolved().ttl)

/** A number of milliseconds in a source file, also as a product: `24 * 60 * 60 * 1000`. */
const millisIn = (file: string, pattern: RegExp) => () =>
  Duration.millis(textIn(file, pattern).split("*").reduce((all, each) => all * Number(each.replaceAll("_", "")), 1))

const durationIn = (file: string, pattern: RegExp) => () =>
  Duration.fromInputUnsafe(textIn(file, pattern) as Duration.Input)

/** A cell of the benchmark's tables, rounded. */
const measured = (table: string, row: string, column: string, digits = 0) => () => {
  const [, section = ""] = read("bench/results/README.md").split(`### ${table}\n`)
  const rows = section.split("\n").filter((line) => line.startsWith("|")).map((line) => line.split(/ *\| */))
  const cell = rows.find(([, name]) => name?.replaceAll("*", "") === row)?.[rows[0]?.indexOf(column) ?? -1]
  return Number(Number.parseFloat(cell?.replaceAll(",", "") ?? "").toFixed(digits))
}

const crowd = "Redis: 50 processes × 20 waiters"

facts("README.md", [
  [/Node (\S+) or newer/, lowestVersionOf("node")],
  [/Effect (\S+) or newer/, lowestVersionOf("effect")],
  [/within (\d+ seconds) by default/, ttl],
  ...["Redis", "File", "PostgreSQL", "etcd"].map((server, index) =>
    [
      new RegExp(`same machine (?:\\| \\S+ ms ){${index}}\\| (\\S+) ms`),
      measured(`${server}: one caller after another`, "effect-lock", "p50 (ms)", 1)
    ] as const
  ),
  [/changes hands (\S+) times/, measured(crowd, "effect-lock", "locks per second (/s)")],
  [/redlock-universal manages (\d+)/, measured(crowd, "redlock-universal", "locks per second (/s)")],
  [/leaves (\d+) callers out/, measured(crowd, "redlock-universal", "never served")]
])

const maxTtl = millisIn("src/LockOptions.ts", /const maxTtl = (.*)/)

facts("docs/locks.md", [
  [/up to (\d+) bytes/, numberIn("src/internal/contract/names.ts", /const maxNameBytes = (\d+)/)],
  [/(?:Leave it at|`ttl` \|) (\d+ seconds)/, ttl],
  [/(\d+ seconds) on Cloud Storage/, durationIn("src/layers/Gcs.ts", /^ {2}ttl: "(.*)"/m)],
  [/At most (\d+ hours)/, maxTtl],
  [/`operationTimeout` \| .*at most (\d+ seconds)/, () => Duration.millis(resolved().operationTimeout)],
  [/`safetyMargin` \| (\d+) %/, () => 100 * resolved().safetyMargin / resolved().ttl],
  [/`safetyMargin` \| .*at least (\d+ ms)/, () => Duration.millis(resolved({ ttl: 400 }).safetyMargin)],
  [/`schedule` \| (\d+ ms)/, durationIn("src/LockOptions.ts", /Schedule\.exponential\("(.*?)"/)],
  [/doubling up to (\d+ seconds)/, durationIn("src/LockOptions.ts", /Schedule\.spaced\("(.*?)"/)],
  ...["Etcd", "File", "Kubernetes", "Sql", "../backends/redis/backend"].map((layer) =>
    [/`handOver` \| (\d+ ms)/, durationIn(`src/layers/${layer}.ts`, /handOver: "(.*?)"/)] as const
  ),
  [/at most ([\d,]+) different keys/, numberIn("src/internal/lock/manyKeys.ts", /const mostKeys = ([\d_]+)/)],
  [/at most ([\d,]+) entries/, numberIn("src/internal/lock/manyKeys.ts", /const mostEntries = ([\d_]+)/)],
  [/`maxWaiters` \| (\S+)/, () => resolved().maxWaiters],
  [/Up to (\d+) KiB/, () => numberIn("src/internal/contract/metadata.ts", /^const \w+ = (\d+)$/m)() / 1024]
])

facts("docs/job.md", [
  [/(?:over about|again after) (\d+ seconds)/, ttl],
  [/about (\d+ seconds) where waiters poll/, durationIn("src/internal/job/tick.ts", /Schedule\.spaced\("(.*?)"/)],
  [/at most (an hour)/, millisIn("src/internal/job/options.ts", /const \w*Default\w* = ([\d *_]+)$/im)],
  [/within (\d+ hours)/, maxTtl],
  [/(Three) runs of one tick/, maxStarts],
  [/ends (\w+) machines at most/, maxStarts],
  [/(?:takes up to|at least every) (\d+ minutes)/, millisIn("src/internal/job/ticks.ts", /most: ([\d *_]+) }/)],
  [/less than (\d+ seconds) apart/, millisIn("src/internal/job/ticks.ts", /minRecordedInterval = (\d+)/)],
  [/after (\d+) days/, numberIn("src/internal/job/record.ts", /minLeft = (\d+) \* 24 \* hour/)],
  [/lasts (\d+) days/, numberIn("src/internal/job/record.ts", /maxLife = (\d+) \* 24 \* hour/)]
])

facts("docs/leader.md", [
  [/`retry` \| (\d+ ms)/, durationIn("src/Leader.ts", /Schedule\.exponential\("(.*?)"/)],
  [/doubling up to (\d+ seconds)/, durationIn("src/Leader.ts", /Schedule\.spaced\("(.*?)"/)],
  [/`away` \| (\d+ second)/, durationIn("src/Leader.ts", /away = "(.*?)"/)],
  [/in a row, up to (\d+ seconds)/, millisIn("src/internal/leader/election.ts", /const \w+Away = ([\d_]+)$/m)]
])

facts("docs/once.md", [[/at most (\d+) bytes/, numberIn("src/Flight.ts", /[Aa]t most (\d+) bytes/)]])

facts("docs/permits.md", [
  [/its first (\d+) waiters/, mostWaiters],
  [/for (\d+) seconds, and a second more/, aliveFor],
  [/more than ([\d,]+) waiters/, numberIn("src/backends/redis/statusScript.ts", /mostCounted = ([\d_]+)/)],
  [/limit is at most ([\d,]+\d)/, numberIn("src/internal/contract/parts.ts", /const \w+Permits = ([\d_]+)/)],
  [/up to (\d+) at once/, numberIn("src/internal/lock/localQueue.ts", /const maxInvited = (\d+)/)],
  [/lasts (\d+ seconds) after each/, millisIn("src/backends/support/freePermits.ts", /const reservedFor = ([\d_]+)/)],
  [/sql\.md\) \| up to (\d+)/, numberIn("src/backends/sql/partList.ts", /const \w+Holders = (\d+)/)],
  [/Storage \| up to (\d+)/, numberIn("src/backends/records/parts.ts", /const \w+Holders = (\d+)/)]
])

facts("docs/testing.md", [[/at least (\d+ ms)/, millisIn("src/layers/Memory.ts", /const minTtl = (\d+)/)]])
