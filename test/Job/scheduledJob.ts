/**
 * A process with an endless job in async code: `scheduledJob.ts URL IF_CRASHED [DUE]`. The job is due every second, or
 * daily at the time `DUE`. The process prints each tick that it runs or reports as missed.
 */
import { fromUrl } from "effect-lock/promises/fromUrl"
import { schedule } from "effect-lock/promises/jobs"

const [url, ifCrashed, due] = process.argv.slice(2) as [string, "again" | "skip", string?]
const day = 86_400_000

const warn = (...parts: ReadonlyArray<unknown>) => {
  const [, tick] = /miss\w+ its tick of (\S+Z)/.exec(parts.map(String).join(" ")) ?? []
  if (tick !== undefined) process.stdout.write(`misses ${Date.parse(tick)}\n`)
}

process.stdin.resume().on("end", () => process.exit())
const locks = fromUrl(url, { logger: { info() {}, warn, error: warn } })
const ticks = due === undefined ? { every: "1s" } as const : { every: "24h", offset: Number(due) % day } as const
await schedule(locks, "k", { ...ticks, ifCrashed, atMostFor: "1h", atLeastFor: "1h", catchUp: "1h" }, (run) => {
  process.stdout.write(`runs ${run.due.getTime()}\n`)
  return new Promise(() => {})
})
