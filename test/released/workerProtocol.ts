/** What a version is asked by others that have another one: plain data, over the standard streams of `worker.ts`. */
import type { Part } from "../../src/internal/contract/parts.ts"

interface OnLock {
  readonly url: string
  readonly key: string
}

export interface Holder {
  readonly ownerId: string
  readonly token: string | undefined
  readonly metadata: Readonly<Record<string, string>>
  readonly part?: Part | undefined
}

/** Whoever shows a fencing token. */
export interface Shown {
  readonly token: string
  readonly ownerId: string
}

/** The orders, by their names. Times in milliseconds. */
export interface Asked {
  /** Takes a lock, and holds it until it is told otherwise. It waits for a slow server as long as for a holder. */
  readonly take: OnLock & { readonly ttl: number; readonly wait: number; readonly part?: Part | "reader" | undefined }
  /** Gives it back; answers in what state the lease was. */
  readonly give: OnLock
  /** Answers when the lease was lost: why. */
  readonly lost: OnLock
  readonly inspect: OnLock
  readonly list: { readonly url: string }
  /** Where the backend can't drain, the lock is free at once. */
  readonly break: OnLock & { readonly ownerId: string; readonly now: boolean }
  /** What the backend can. */
  readonly can: { readonly url: string }
  /** A verb of the backend itself, for an owner id of the asker's choice. The ttl is ten seconds unless given. */
  readonly verb: OnLock & {
    readonly verb: "tryAcquire" | "renew" | "release"
    readonly ownerId: string
    readonly ttl?: number
    readonly handle?: string
    readonly unanswered?: boolean
    readonly closedFor?: number
    readonly part?: Part | undefined
    readonly willWait?: boolean
  }
  /** Schedules a job whose only tick is at that whole second. Its run lasts until it is told to end. */
  readonly schedule: OnLock & { readonly due: number }
  /** Answers when this process runs the job, or has left the tick to others. */
  readonly outcome: OnLock
  /** Lets the job's run succeed, or interrupts the job. */
  readonly end: OnLock & { readonly how: "finish" | "stop" }
  /** Plays a job's tick in memory and in virtual time. The owner id `found` holds its lock then, and is cut short. */
  readonly tick: { readonly due: number; readonly found?: string }
  /** Shows a token to the register in a database or a Redis, for a resource of that name. */
  readonly claim: Shown & { readonly url: string; readonly resource: string }
  /** The same where the store keeps a text beside the value: `found`, if there is one. */
  readonly claimBeside: Shown & { readonly found?: string }
  /** Asks an HTTP server that answers so, 204 if absent. */
  readonly request: Shown & { readonly answered?: string }
  /** Serves a request with this header, after one of somebody else's. */
  readonly serve: { readonly header: string; readonly after?: string }
  /** Does a step once that is marked in a store, and fails if it is told to. */
  readonly step: {
    readonly found: Readonly<Record<string, string>>
    readonly key: string
    readonly fingerprint: string
    readonly fails?: boolean
  }
}

export interface Answers {
  readonly take: Pick<Holder, "ownerId" | "token">
  readonly give: string
  readonly lost: string
  readonly inspect: ReadonlyArray<Holder>
  readonly list: ReadonlyArray<string> | "can't"
  readonly break: void
  readonly can: {
    readonly close: boolean
    readonly drain: boolean
    readonly refuseLateWrites: boolean
    readonly parts: boolean
  }
  readonly verb: {
    readonly said: string
    readonly handle?: string
    readonly token?: string | undefined
    readonly holders?: ReadonlyArray<Holder>
  }
  /** Whether the tick was still to come. */
  readonly schedule: { readonly isInTime: boolean }
  readonly outcome: "runs" | "skips"
  readonly end: void
  /** The owner id of each run. */
  readonly tick: ReadonlyArray<string>
  /** `"accepted"`, or the tag of the error. */
  readonly claim: string
  readonly claimBeside: { readonly said: string; readonly left: string }
  readonly request: { readonly said: string; readonly header: string }
  readonly serve: { readonly status: number; readonly body: string }
  readonly step: { readonly said: string; readonly left: Readonly<Record<string, string>> }
}

/** What answers the orders of these names. */
export type Answering<Name extends keyof Asked> = {
  readonly [N in Name]: (asked: Asked[N]) => Promise<Answers[N]>
}

export type Order = { readonly id: number; readonly do: keyof Asked }
export type Reply = { readonly id: number; readonly answer?: unknown; readonly failure?: string }
