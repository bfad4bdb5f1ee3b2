/**
 * Refuses the subcommands that control other processes, on the platforms where they can't do so safely.
 */
import * as Effect from "effect/Effect"
import { codes, CommandLineError } from "../output/exitCodes.ts"

/** Fails on Windows, Bun and Deno. */
export const requireNodeOnUnix = (subcommand: "run" | "drill"): Effect.Effect<void, CommandLineError> =>
  Effect.suspend(() => {
    const refusal = refusalOf(process)
    if (refusal === undefined) return Effect.void
    const text = `${subcommand} ${refusal}. All subcommands except run and drill work here`
    return Effect.fail(new CommandLineError({ code: codes.misconfigured, text }))
  })

const refusalOf = ({ platform, versions: { bun, deno } }: NodeJS.Process): string | undefined => {
  if (platform === "win32") return "does not work on Windows, which has no signal to stop a process gracefully: use WSL"
  // These runtimes start their monotonic clock at 0 in each process, but we compare its readings across processes.
  const advice = "install Node 26 or newer, and start effect-lock"
  if (bun !== undefined) return `needs Node, and this is Bun ${bun}: ${advice} without --bun`
  if (deno !== undefined) return `needs Node, and this is Deno ${deno}: ${advice} with it`
  return undefined
}
