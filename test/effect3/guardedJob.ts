/** A process on Effect 3 that begins an endless `Job.guard` with `ifCrashed: "skip"`, or skips it: `guardedJob.ts URL`. */
import { Console, Effect } from "effect3"
import * as FromUrl from "../../effect3/src/fromUrl.ts"
import { Job } from "../../effect3/src/index.ts"

process.stdin.resume().on("end", () => process.exit())
const work = Effect.andThen(Console.log("runs"), Effect.never)
await Job.guard(work, "k", { atMostFor: "1 hour", atLeastFor: "1 hour", ifCrashed: "skip" }).pipe(
  Effect.andThen(Console.log("skips")),
  Effect.provide(FromUrl.layer(process.argv[2] as FromUrl.LockUrl)),
  Effect.runPromise
)
