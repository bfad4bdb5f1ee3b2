import { Cause, Effect, Exit, Option } from "effect"
import { inTime } from "../../support/until.ts"

/** How a transaction ended: the reason of a lost lease, or what the database says. */
export const outcome = <A, E, R>(self: Effect.Effect<A, E, R>) =>
  Effect.map(Effect.exit(inTime("the transaction ends", self)), (exit): string => {
    if (Exit.isSuccess(exit)) return "committed"
    const error = Option.getOrUndefined(Exit.findErrorOption(exit)) as
      | { readonly _tag: string; readonly reason: string | { readonly _tag: string } }
      | undefined
    if (error === undefined) return Cause.pretty(exit.cause)
    return typeof error.reason === "string" ? `${error._tag} ${error.reason}` : error.reason._tag
  })
