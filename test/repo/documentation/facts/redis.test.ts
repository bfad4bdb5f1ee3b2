import { Duration } from "effect"
import { confirmEvery, signLife, silentFor } from "../../../../src/backends/redis/placeScripts.ts"
import { fenceLife, reservedFor } from "../../../../src/backends/redis/scripts.ts"
import { facts, lowestVersionOf, numberIn, textIn } from "../facts.ts"

/** A constant such as `5 * 60_000`, in milliseconds. */
const timeIn = (file: string, name: string) => () =>
  Duration.millis(
    textIn(file, new RegExp(`\\b${name}(?: =|:) ([\\d_ *]+)`)).split("*").reduce(
      (product, factor) => product * Number(factor.replaceAll("_", "")),
      1
    )
  )

const ioredis = [/ioredis (\S+) or newer/, lowestVersionOf("ioredis")] as const
const minTtl = /minimum `ttl` is (\d+ \w+)/

const redis = "src/backends/redis/backend.ts"

facts("docs/backends/redis.md", [
  ioredis,
  [/version (\d+) or newer/, numberIn("src/backends/redis/errors.ts", /Redis (\d+) or newer/)],
  [minTtl, timeIn(redis, "minTtl")],
  [/up to (\d+) ms \(\[`handOver`/, numberIn(redis, /handOver: "(\d+) millis"/)],
  [/frozen waiter's (\d+ seconds)/, Duration.millis(reservedFor)],
  [/place in the queue every (\d+ seconds)/, Duration.millis(confirmEvery)],
  [/and 1 every (\d+ seconds)/, Duration.millis(confirmEvery)],
  [/silent, (\d+) to/, 2 * silentFor / 1000],
  [/to (\d+ seconds) after its last confirmation/, Duration.millis(2 * (silentFor + confirmEvery))],
  [/delays the others by (\d+ seconds)/, Duration.millis(reservedFor)],
  [/stays (\S+ seconds) longer/, Duration.millis(silentFor)],
  [/After (\d+ seconds) of silence/, Duration.millis(signLife)],
  [/behind for (\d+ days)/, Duration.millis(fenceLife)]
])

const redlock = "src/layers/Redlock.ts"
const quorum = "src/backends/redlock/quorum.ts"

facts("docs/backends/redlock.md", [
  ioredis,
  [/\| `maxTtl` \| (.+?) \|/, timeIn(redlock, "defaultMaxTtl")],
  [/The shortest is (\d+ \w+)/, timeIn(redlock, "minTtl")],
  [/\| `restartGuard` \| `(\w+)`/, () => textIn(redlock, /restartGuard = (\w+)/)],
  [/a twentieth of the `ttl`, (\d+) to/, numberIn(quorum, /ttl \/ 20, (\d+)\)/)],
  [/a twentieth of the `ttl`, \d+ to (\d+) ms/, numberIn(quorum, /ttl \/ 20, \d+\), (\d+)\)/)],
  [/\| `drift` \| (\S+)/, numberIn(redlock, /defaultDrift = (\S+)/)],
  [/every master for (\d+ days)/, timeIn("src/backends/redlock/scripts.ts", "tokenLife")]
])

facts("docs/backends/memcached.md", [
  [/memcached (\S+) or newer/, () => textIn("src/backends/memcached/replyParser.ts", /oldest = "(.+)"/)],
  [minTtl, timeIn("src/layers/Memcached.ts", "minTtl")],
  [/memcached:\/\/host:(\d+)/, numberIn("src/backends/memcached/address.ts", /defaultPort = (\d+)/)]
])
