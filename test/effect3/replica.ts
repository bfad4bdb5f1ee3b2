/**
 * A replica of a worker, for Effect 4 or, with the package renamed in its imports, for Effect 3. It starts when it reads
 * the due time of its endless job, and prints each run and term.
 */
import { DateTime, Effect, Layer, Option } from "effect"
import { Job, Leader } from "effect-lock"
import * as RedisLock from "effect-lock/layers/Redis"
import { Console } from "node:console"
import { once } from "node:events"

// Standard output is for the parent, so logs go to standard error.
Object.assign(console, new Console(process.stderr))
const say = (line: string) => Effect.sync(() => process.stdout.write(`${line}\n`))
const sayTick = (job: string) =>
  Effect.flatMap(Job.tick, ({ due, kind }) => say(`${job} ${DateTime.toEpochMillis(due)} ${kind}`))

process.stdin.on("end", () => process.exit())
Effect.runSync(say("loaded"))
const day = 86_400_000
const offset = Number(await once(process.stdin, "data")) % day

const options = { atMostFor: "1 hour" } as const
const worker = Layer.mergeAll(
  Job.layer(Effect.andThen(sayTick("endless"), Effect.never), "endless", Job.every(day, { offset }), options),
  Job.layer(sayTick("short"), "short", Job.every("2 seconds"), options),
  Leader.layer("leader", (term) => Effect.andThen(say(`term ${Option.getOrThrow(term.fencingToken)}`), Effect.never))
)
const locks = RedisLock.layer({ url: process.argv[2]!, defaults: { ttl: "10 seconds" } })
await Effect.andThen(say("started"), Effect.never).pipe(Effect.provide(Layer.provide(worker, locks)), Effect.runPromise)
