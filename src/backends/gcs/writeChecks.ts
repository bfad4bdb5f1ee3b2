/**
 * Checks that the server enforces conditional writes. One that ignores conditions would grant a lock to every caller.
 */
import * as Effect from "effect/Effect"
import { type BackendReason, Misconfigured } from "../../LockError.ts"
import type { Budget } from "../support/budget.ts"
import * as Api from "./api.ts"
import type { GcsStore } from "./state.ts"

/**
 * Sends one write that the server must refuse, because its condition names a generation that never existed. The write
 * touches no lock. The check is skipped for Google's own servers, and once it has passed.
 */
export const checkConditions = (store: GcsStore, budget: Budget): Effect.Effect<void, BackendReason> =>
  Effect.suspend(() => {
    if (store.isConditional) return Effect.void
    const { location, service } = store
    const name = `${location.folder}check`
    const checkBudget: Budget = { ...budget, mayHaveChanged: false }
    return Api.insert(service, checkBudget, name, { generation: 1n }, { "effect-lock-check": "1" }, () => true).pipe(
      Effect.flatMap((answer) => {
        store.isConditional = answer._tag === "Mismatch"
        return store.isConditional
          ? Effect.void
          : Effect.andThen(Effect.ignore(Api.remove(service, checkBudget, name)), Effect.fail(conditionsIgnored))
      }),
      // Skip the check if it is throttled, as when many processes check at once. A later attempt checks again.
      Effect.catch((reason) => reason._tag === "Throttled" ? Effect.void : Effect.fail(reason))
    )
  })

const conditionsIgnored = new Misconfigured({
  detail:
    "the server at this endpoint ignores ifGenerationMatch, so it would grant a lock to every caller: use another "
    + "emulator, such as googleapis/storage-testbench"
})
