/**
 * What a program must do when it loses leases in plain scopes, in terms of its text: a loss interrupts the work, and
 * surfaces as `LockLost` in the innermost effect that encloses both its `withLock` and the running step.
 */
import type { Draw } from "../corpus.ts"
import type { Program } from "./programs.ts"

/** What happens during one step: the locks with these ids are lost, and the fiber may really be interrupted. */
export interface Events {
  readonly lost: ReadonlyArray<number>
  readonly interruption: "before" | "after" | undefined
}

export type Outcome = "success" | "interrupted" | "LockLost" | "other"

/** The lines of a trace. The model and the real run both write them. */
export const lines = {
  step: (id: number, state: { readonly isInterruptible: boolean; readonly tag: number }, forks: Iterable<number>) =>
    `step ${id}, ${state.isInterruptible ? "" : "un"}interruptible, tag ${state.tag}, forks [${[...forks]}]`,
  event: (what: "acquired" | "released" | "finalized", id: number, hasFailed: boolean) =>
    `${what} ${id}${hasFailed ? " after a failure" : ""}`,
  caught: (id: number, isLoss: boolean) => `caught ${id}${isLoss ? ": LockLost" : ""}`
}

/** Chooses the events of each step, in the order in which the steps run, and returns the trace that they must cause. */
export const predict = (
  program: Program,
  draw: Draw,
  { mayLose }: { readonly mayLose: boolean }
): { readonly plan: ReadonlyArray<Events>; readonly trace: ReadonlyArray<string> } => {
  const model = new Model(draw, mayLose)
  const failure = model.inside(() => model.run(program))
  const outcome: Outcome = failure === undefined
    ? "success"
    : model.isInterrupted
    ? "interrupted"
    : failure.errors.includes("LockLost")
    ? "LockLost"
    : "other"
  return { plan: model.plan, trace: [...model.trace, outcome] }
}

/** The cause of a failed effect. The model throws it. An interruption has no errors. */
class Failure {
  readonly errors: ReadonlyArray<"LockLost" | "own">

  constructor(...errors: ReadonlyArray<"LockLost" | "own">) {
    this.errors = errors
  }
}

interface Scope {
  /** Each returns whether it fails with `LockLost`. */
  readonly finalizers: Array<(exit: Failure | undefined) => boolean>
  isClosed: boolean
}

interface Lease {
  readonly id: number
  readonly scope: Scope
  readonly since: number
  /** The effects that enclosed its `withLock`. */
  readonly around: ReadonlyArray<object>
  state: "held" | "due" | "reported"
}

class Model {
  readonly trace: Array<string> = []
  readonly plan: Array<Events> = []
  isInterrupted = false
  private readonly draw: Draw
  private readonly mayLose: boolean
  /** The effects that enclose the running code, outermost first. */
  private readonly around: Array<object> = []
  private readonly held = new Set<Lease>()
  private readonly forks = new Map<number, { readonly since: number; readonly scope: Scope | undefined }>()
  /** The losses that are interrupting the work, each with the depth in `around` at which it surfaces. */
  private pending: Array<{ readonly lease: Lease; readonly depth: number }> = []
  private scope: Scope = { finalizers: [], isClosed: false }
  private time = 0
  private isInterruptible = true
  private tag = 0

  constructor(draw: Draw, mayLose: boolean) {
    this.draw = draw
    this.mayLose = mayLose
  }

  run(node: Program): void {
    const { id } = node
    const { scope, tag } = this
    switch (node.kind) {
      case "step":
        return this.step(id)
      case "fail":
        throw new Failure("own")
      case "seq":
        return node.items.forEach((item) => this.run(item))
      case "lock": {
        const lease: Lease = { id, scope, since: ++this.time, around: [...this.around], state: "held" }
        this.held.add(lease)
        return void scope.finalizers.push((exit) => {
          this.held.delete(lease)
          return lease.state === "due" && (exit === undefined || exit.errors.length === 0)
        })
      }
      case "child":
        return void this.forks.set(id, { since: ++this.time, scope: undefined })
      case "fork":
        this.forks.set(id, { since: ++this.time, scope })
        return void scope.finalizers.push(() => {
          this.forks.delete(id)
          return false
        })
      case "catch":
      case "catchCause": {
        const failure = this.inside(() => this.run(node.body))
        if (this.isStopping) throw new Failure()
        if (failure === undefined || (node.kind === "catch" && failure.errors.length === 0)) return this.raise(failure)
        this.trace.push(lines.caught(id, failure.errors.includes("LockLost")))
        return this.run(node.other)
      }
      case "ensuring": {
        const failure = this.inside(() => this.run(node.body))
        return this.masked(false, () => {
          this.trace.push(lines.event("finalized", id, failure !== undefined))
          this.inside(() => this.run(node.other))
          if (failure !== undefined) throw failure
        })
      }
      case "bracket": {
        const { isInterruptible } = this
        const use = () => this.run(node.body)
        return this.masked(false, () => {
          this.run(node.other)
          this.trace.push(lines.event("acquired", id, false))
          const failure = this.inside(() => isInterruptible ? this.masked(true, use) : use())
          this.trace.push(lines.event("released", id, failure !== undefined))
          if (failure !== undefined) throw failure
        })
      }
      case "resource":
        return this.masked(false, () => {
          this.run(node.body)
          this.trace.push(lines.event("acquired", id, false))
          scope.finalizers.push((exit) => {
            this.trace.push(lines.event("released", id, exit !== undefined))
            this.withTag(tag, () => this.step(id))
            return false
          })
        })
      case "scoped": {
        const own: Scope = this.scope = { finalizers: [], isClosed: false }
        const exit = this.inside(() => this.run(node.body))
        this.scope = scope
        own.isClosed = true
        return this.masked(false, () => {
          if (own.finalizers.reverse().map((finalizer) => finalizer(exit)).includes(true)) throw new Failure("LockLost")
          if (exit !== undefined) throw exit
        })
      }
      case "interruptible":
      case "uninterruptible":
        return this.masked(node.kind === "interruptible", () => this.run(node.body))
      default:
        return this.raise(
          this.withTag(node.kind === "provide" ? id : tag, () => this.inside(() => this.run(node.body)))
        )
    }
  }

  /** Runs the body of a combinator, and returns its failure. */
  inside(body: () => void): Failure | undefined {
    const depth = this.around.push({})
    const failure = failureOf(body)
    this.around.pop()
    const leases = this.pending.filter((loss) => loss.depth === depth).map(({ lease }) => lease)
    this.pending = this.pending.filter((loss) => loss.depth !== depth)
    if (leases.length === 0) return failure
    if (failure === undefined) {
      // Uninterruptible work keeps its result, and the loss surfaces further out.
      this.pending.push(...leases.filter((lease) => this.held.has(lease)).map((lease) => ({ lease, depth: depth - 1 })))
      return undefined
    }
    for (const lease of leases) {
      lease.state = "reported"
      for (const [id, { scope = lease.scope, since }] of this.forks) {
        if (since > lease.since && scope === lease.scope) this.forks.delete(id)
      }
    }
    return this.isStopping ? new Failure() : new Failure("LockLost", ...failure.errors)
  }

  private get isStopping(): boolean {
    return this.isInterruptible && (this.isInterrupted || this.pending.length > 0)
  }

  /** Throws `failure`, or an interruption that is now due. */
  private raise(failure?: Failure): void {
    if (failure !== undefined) throw failure
    if (this.isStopping) throw new Failure()
  }

  private masked(isInterruptible: boolean, body: () => void): void {
    const before = this.isInterruptible
    this.isInterruptible = isInterruptible
    const failure = this.inside(() => {
      this.raise()
      body()
    })
    this.isInterruptible = before
    this.raise(failure)
  }

  private withTag<A>(tag: number, body: () => A): A {
    const before = this.tag
    this.tag = tag
    const result = body()
    this.tag = before
    return result
  }

  private step(id: number): void {
    const { around, draw, isInterruptible, tag } = this
    this.trace.push(lines.step(id, { isInterruptible, tag }, this.forks.keys()))
    const valid = this.mayLose && draw.chance(0.25) ? [...this.held].filter(({ state }) => state === "held") : []
    const lost = valid.filter(() => draw.chance(0.67)).sort(() => draw.below(3) - 1)
    const interruption = draw.chance(0.025) ? draw.of(["before", "after"] as const) : undefined
    this.plan.push({ lost: lost.map((lease) => lease.id), interruption })
    if (interruption !== undefined) this.isInterrupted = true
    for (const lease of lost) {
      lease.state = "due"
      let depth = 0
      while (depth < around.length && around[depth] === lease.around[depth]) depth++
      if (!lease.scope.isClosed) this.pending.push({ lease, depth })
    }
    this.raise()
  }
}

const failureOf = (body: () => void): Failure | undefined => {
  try {
    body()
    return undefined
  } catch (thrown) {
    if (thrown instanceof Failure) return thrown
    throw thrown
  }
}
