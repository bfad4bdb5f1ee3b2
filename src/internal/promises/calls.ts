/**
 * The calls of one `Locks`. A fiber takes and holds each lock. The work runs in the caller's own async function, so its
 * stack and its async context are the caller's.
 */
import * as Cause from "effect/Cause"
import * as Effect from "effect/Effect"
import * as Exit from "effect/Exit"
import * as Option from "effect/Option"
import { backendError, type LockBackendError, Misconfigured } from "../../LockError.ts"
import type { Attempt, Locks } from "../../promises/Locks.ts"
import { isAbortOf, promiseWork } from "../lock/guarding/promiseWork.ts"
import { inPromises, type Region } from "../lock/guarding/region.ts"
import { HeldLease } from "../lock/holding/heldLease.ts"
import { type Request, requestOf } from "./request.ts"
import type { Runner } from "./runners.ts"
import { underLock } from "./underLock.ts"
import { forCaller, withoutStack, withStack } from "./wording.ts"

export const locksOn = (runner: Runner): Locks => {
  const calls = new Set<AnyCall>()
  let closing: Promise<void> | undefined

  const run = async <A>(request: Request<A>): Promise<Option.Option<A>> => {
    const { signal } = request
    signal?.throwIfAborted()
    if (closing !== undefined || runner.isClosed?.() === true) throw closed()
    const call = new Call(runner, request)
    const abort = () => call.stop(signal?.reason)
    calls.add(call)
    void call.ended.then(() => calls.delete(call))
    signal?.addEventListener("abort", abort)
    try {
      return await call.result()
    } finally {
      signal?.removeEventListener("abort", abort)
    }
  }

  const closeAll = async (): Promise<void> => {
    const warning = calls.size === 0 ? undefined : runner.fork(warnOfLongClose(calls))
    await Promise.all([...calls].map(({ ended }) => ended))
    warning?.interruptUnsafe()
    await runner.close?.()
  }

  const close = (): Promise<void> => {
    if (closing !== undefined) return closing
    closing = closeAll()
    // The last first: a waiter that leaves must not make way for the one behind it.
    for (const call of [...calls].reverse()) call.stop(closed())
    return closing
  }

  return {
    withLock: async <A>(key: unknown, ...rest: ReadonlyArray<unknown>): Promise<A> =>
      Option.getOrThrow(await run(requestOf<A>(key, rest, false))),
    withLockIfAvailable: async <A>(key: unknown, ...rest: ReadonlyArray<unknown>): Promise<Attempt<A>> => {
      const ran = await run(requestOf<A>(key, rest, true))
      return Option.isSome(ran) ? { acquired: true, value: ran.value } : { acquired: false }
    },
    close,
    [Symbol.asyncDispose]: close
  }
}

// -----------------------------------------------------------------------------
// internal
// -----------------------------------------------------------------------------

type AnyCall = Pick<Call<unknown>, "request" | "ended" | "hasBegun" | "stop">

/** One call, from its request until its lock is released. */
class Call<A> {
  readonly request: Request<A>
  readonly ended: Promise<Exit.Exit<Option.Option<A>, unknown>>
  hasBegun = false
  private readonly controller = new AbortController()
  /** The region of the lock once it is held, or `undefined` if the work will not run. */
  private readonly turn = Promise.withResolvers<Region | undefined>()
  private readonly settled = Promise.withResolvers<A>()
  private readonly interrupt: () => void
  private interruptedBy: Error | undefined

  constructor(runner: Runner, request: Request<A>) {
    this.request = request
    const work = promiseWork((region) => this.begin(region), this.controller, (why) => this.reasonOf(why))
    const fiber = runner.fork(underLock(work, request))
    this.interrupt = () => fiber.interruptUnsafe()
    this.ended = new Promise((resolve) =>
      fiber.addObserver((exit) => {
        this.turn.resolve(undefined)
        resolve(exit)
      })
    )
  }

  /** Ends the waiting. Work that has begun is only told, and decides the result: if it finishes, it has succeeded. */
  stop(reason: unknown): void {
    this.controller.abort(reason)
    if (this.hasBegun) return
    this.turn.resolve(undefined)
    this.interrupt()
  }

  /** Runs the work when the lock is held, and waits for the release. */
  async result(): Promise<Option.Option<A>> {
    const { signal } = this.controller
    const region = await this.turn.promise
    let thrown: unknown
    if (region === undefined) signal.throwIfAborted()
    else {
      try {
        signal.throwIfAborted()
        const { key, work } = this.request
        const held = { signal, fencingToken: Array.isArray(key) ? undefined : tokenOf(region) }
        this.settled.resolve(await inPromises(region, () => work(held)))
      } catch (error) {
        this.settled.reject(thrown = isAbortOf(signal, error) ? signal.reason : error)
      }
    }
    const exit = await this.ended
    if (Exit.isSuccess(exit)) return exit.value
    const error = Cause.hasInterruptsOnly(exit.cause) ? closed() : Cause.squash(exit.cause)
    throw error === thrown && error !== this.interruptedBy ? error : forCaller(error)
  }

  private begin(region: Region | undefined): Promise<A> {
    this.controller.signal.throwIfAborted()
    this.hasBegun = true
    this.turn.resolve(region)
    return this.settled.promise
  }

  /** The fiber is interrupted for a loss, or because its runtime ends. */
  private reasonOf(why: Error | undefined): Error {
    return this.interruptedBy = withoutStack(why ?? closed())
  }
}

const tokenOf = ({ leases: { last } }: Region): bigint | undefined =>
  last instanceof HeldLease ? Option.getOrUndefined(last.fencingToken) : undefined

const closed = (): LockBackendError =>
  withStack(
    backendError("locks", "acquire", undefined, new Misconfigured({ detail: "they have been closed", outcome: "none" }))
  )

const warnOfLongClose = (calls: Iterable<AnyCall>): Effect.Effect<void> =>
  Effect.flatMap(Effect.sleep("5 seconds"), () => {
    const key = [...calls].find(({ hasBegun }) => hasBegun)?.request.key
    return key === undefined ? Effect.void : Effect.logWarning(
      `close() still waits for the work under lock ${JSON.stringify(key)}. Work must stop when its signal is aborted, `
        + "and must not await close()"
    )
  })
