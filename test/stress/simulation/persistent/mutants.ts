/** Mistakes that the simulation of persistent locks must detect. */
import type { Change } from "../../../support/changedSources.ts"

export const mutants: ReadonlyArray<Change & { readonly name: string }> = [
  {
    name: "a clean-up frees the lock after a failed attempt",
    file: "internal/persistent/acquire.ts",
    find: "yield* attempt(call, ownerId)",
    replace: `yield* Effect.onError(attempt(call, ownerId), () => Effect.ignore(send(call, "release", (budget) =>
      call.backend.release({ key, ownerId, handle: Option.none(), unanswered: true, budget }))))`
  },
  {
    name: "a renewal shortens the lock",
    file: "backends/memory/operations.ts",
    find: "Math.max(held.expiresAt, now + Duration.toMillis(request.ttl))",
    replace: "now + Duration.toMillis(request.ttl)"
  },
  {
    name: "a renewal shortens a record's ttl",
    file: "backends/records/record.ts",
    find: "Math.max(record.ttl, wholeMillis(ttl))",
    replace: "wholeMillis(ttl)"
  }
]
