/** Uses of `status` and `rerun` that compile on 0.4. `programs.live.test.ts` only compiles them. */
import { Context, Effect } from "effect"
import { type Job, Lock, type LockBackend, Permits, type Status } from "effect-lock"

class Billing extends Context.Service<Billing, LockBackend["Service"]>()("Billing") {}

// Through a variable or a parameter of the named type. These break if the member becomes optional, or moves.

const locks: Lock.LocksOn<Billing> = Lock.on(Billing)

export const holders = Effect.map(locks.status("k"), ({ holders }) => holders.length)

export const waiting = <I>(permits: Permits.PermitsOn<I>) => Effect.map(permits.status("k"), ({ waiting }) => waiting)

export const isRequested = <I>({ rerun }: Job.JobsOn<I>) => Effect.map(rerun("k"), (said) => said === "Requested")

export const statusIn = (status: Effect.Success<ReturnType<Lock.LocksOn<Billing>["status"]>>): Status.Status => status

// A value of the named type in the place of what `on` returns. These break if `on` returns a type with more members.

export const replaced = (
  locks: Lock.LocksOn<Billing>,
  permits: Permits.PermitsOn<Billing>,
  jobs: Job.JobsOn<Billing>
): readonly [
  ReturnType<typeof Lock.on<Billing>>,
  ReturnType<typeof Permits.on<Billing>>,
  ReturnType<typeof Job.on<Billing>>
] => [locks, permits, jobs]

// A double of 0.3, after each of the two steps that docs/upgrading-earlier.md offers.

const { make } = Permits.on(Billing)

export const completed: Permits.PermitsOn<Billing> = { make, status: () => Effect.die("unused") }

export const narrowed: Omit<Permits.PermitsOn<Billing>, "status"> = { make }
