/** The ticket of `supersede`: an ordinary lock, whose key and metadata name the newest call. A part of `records.ts`. */
import { Effect } from "effect"
import type { Version } from "../support/released/versions.ts"
import type { Ticket } from "../support/released/workerProtocol.ts"

/** Lets a version leave the ticket of a call with rank 7. Returns `undefined` if the version has no `supersede`. */
export const captureTicket = ({ send }: Version): Effect.Effect<Ticket | undefined> =>
  Effect.map(send("supersede", { rank: 7 }), ({ left }) => left)

/** Lets a version call with a lower and a higher rank than that ticket's, and returns what went wrong. */
export const complaintsAboutTicket = Effect.fnUntraced(function*({ send }: Version, found: Ticket) {
  const complaints: Array<string> = []
  for (const [rank, wanted] of [[6, "Superseded"], [8, "completed"]] as const) {
    const { left, said } = yield* send("supersede", { found, rank })
    // A version without the option leaves no ticket, and never reads one.
    if (left !== undefined && said !== wanted) complaints.push(`ticket: a call with rank ${rank} ends with ${said}`)
  }
  return complaints
})
