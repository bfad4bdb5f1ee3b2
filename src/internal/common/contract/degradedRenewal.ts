/** How Redlock reports a failed master to a process that only renews, such as a leader. */
import type { Acquired, Renewed } from "../../../LockBackend.ts"

/** `degraded` is not a public member of `Renewed`, because that breaks type inference in users' backends. */
export type MaybeDegradedRenewal = Renewed & Pick<Acquired, "degraded">
