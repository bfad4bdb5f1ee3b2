/** Runs a generated program on Effect 3, loses its leases, and checks what must hold whenever those losses come. */
import { Cause, Context, Effect, Exit, Fiber, FiberId, FiberRef, Runtime, RuntimeFlags, Scheduler } from "effect3"
import type { Scope } from "effect3/Scope"
import { type LockBackend, LockLost, withLock } from "../../../effect3/src/index.ts"
import { currentBackend } from "../../../effect3/src/internal/layer.ts"
import { BackendState } from "../../../src/internal/lock/backendState.ts"
import type { HeldLease } from "../../../src/internal/lock/holding/heldLease.ts"
import { type Events, lines } from "../../support/plainScopes/model.ts"
import type { Program } from "../../support/plainScopes/programs.ts"

export interface RunOptions {
  /** The events of each step, in the order in which the steps run. */
  readonly plan?: ReadonlyArray<Events>
  /** How many of the latest leases are lost before an instruction of the run loop. With 0, the fiber is interrupted. */
  readonly byInstruction?: ReadonlyMap<number, number>
  /** After how many instructions the fiber yields. A yield takes several itself, so a small number never ends. */
  readonly yieldEvery?: number
}

export interface Run {
  readonly trace: Array<string>
  /** The invariants that the run has violated. */
  readonly faults: Array<string>
  instructions: number
  losses: number
}

type Compiled = Effect.Effect<unknown, unknown, LockBackend | Scope>

class Tag extends Context.Reference<Tag>()("test/Tag", { defaultValue: () => 0 }) {}

const hasLoss = (cause: Cause.Cause<unknown>) => [...Cause.failures(cause)].some((error) => error instanceof LockLost)

let runs = 0

export const runProgram = Effect.fnUntraced(function*(program: Program, options: RunOptions) {
  const run: Run = { trace: [], faults: [], instructions: 0, losses: 0 }
  const { queues } = BackendState.of((yield* currentBackend).core, "break") as BackendState
  const prefix = `${runs++}/`
  const leases = new Map<number, HeldLease>()
  /** The lost leases of which no handler has heard yet. */
  const unheard = new Set<HeldLease>()
  const [forks, resources] = [new Set<number>(), new Set<number>()]
  // Its permits are not counted afterwards, because Effect 3 leaks one if any interruption comes just after `take`.
  const permits = Effect.unsafeMakeSemaphore(100)
  let steps = 0
  let isInterrupted = false

  const check = (isRight: boolean, fault: string) => isRight || run.faults.push(fault)
  const interrupt = () => {
    isInterrupted = true
    main.unsafeInterruptAsFork(FiberId.none)
  }
  const lose = (lease: HeldLease | undefined) => {
    if (lease?.hasEnded !== false) return
    run.losses++
    unheard.add(lease)
    lease.grant.lose("Taken")
  }
  // A scope that was already closing with an error of its own keeps that error, which then stands for the loss.
  const hear = (cause: Cause.Cause<unknown>) =>
    unheard.forEach((lease) => (hasLoss(cause) || lease.isFinalized) && unheard.delete(lease))

  const note = (what: Parameters<typeof lines.event>[0], id: number, exit: Exit.Exit<unknown, unknown> = Exit.void) =>
    Effect.sync(() => {
      run.trace.push(lines.event(what, id, Exit.isFailure(exit)))
      if (Exit.isFailure(exit) && hasLoss(exit.cause)) unheard.clear()
      if (what === "acquired") resources.add(id)
      if (what === "released") check(resources.delete(id), `${id} is released twice`)
    })

  const step = (id: number, how: string, mayStop?: boolean) =>
    Effect.withFiberRuntime<unknown>((fiber, { runtimeFlags }) => {
      const isInterruptible = RuntimeFlags.interruption(runtimeFlags)
      run.trace.push(lines.step(id, { isInterruptible, tag: Context.get(fiber.currentContext, Tag) }, forks))
      check(isInterruptible === (mayStop ?? isInterruptible), `step ${id} has the wrong state`)
      check(!isInterruptible || !isInterrupted, `step ${id} runs after an interruption`)
      check(!isInterruptible || unheard.size === 0, `step ${id} runs after a loss`)
      const events = options.plan?.[steps++]
      const act = () => {
        if (events?.interruption === "before") interrupt()
        events?.lost.forEach((lost) => lose(leases.get(lost)))
        if (events?.interruption === "after") interrupt()
      }
      if (how === "sync") return Effect.succeed(act())
      if (how === "yield") {
        return Effect.zipRight(Effect.sync(() => scheduler.scheduleTask(act, -1)), Effect.yieldNow())
      }
      const sleep = Effect.async<void>((resume) => void setImmediate(() => resume(Effect.succeed(act()))))
      return how === "race" ? Effect.timeoutOption(sleep, "1 hour") : sleep
    })

  /** The fork runs until it is interrupted, and then needs a moment to stop. */
  const forked = <R>(
    id: number,
    fork: (work: Effect.Effect<void>) => Effect.Effect<Fiber.RuntimeFiber<void>, never, R>
  ) =>
    Effect.uninterruptible(Effect.map(
      fork(Effect.ensuring(Effect.interruptible(Effect.async<void>(() => {})), Effect.yieldNow())),
      (fiber) => forks.add(id) && fiber.addObserver(() => forks.delete(id))
    ))

  const compile = (node: Program, mayStop: boolean): Compiled => {
    const { id } = node
    const inner = (child: Program) => compile(child, mayStop)
    const acquire = (child: Program) => Effect.zipRight(compile(child, false), note("acquired", id))
    switch (node.kind) {
      case "step":
        return step(id, node.how, mayStop)
      case "fail":
        return Effect.fail("own")
      case "lock": {
        const lock: Compiled = node.isTimed ? Effect.timeout(withLock(prefix + id), "1 hour") : withLock(prefix + id)
        return Effect.map(lock, () => leases.set(id, queues.get(prefix + id)!.leases[0]!))
      }
      case "child":
        return forked(id, Effect.fork)
      case "fork":
        return forked(id, Effect.forkScoped)
      case "seq": {
        const items = node.items.map(inner)
        const body = function*() {
          for (const item of items) yield* item
        }
        if (node.how === "flatMap") return items.reduce((first, second) => Effect.zipRight(first, second))
        return node.how === "forEach"
          ? Effect.all(items)
          : node.how === "gen"
          ? Effect.gen(body)
          : Effect.fn("f")(body)()
      }
      case "catch":
      case "catchCause":
        return Effect.catchAllCause(inner(node.body), (cause) => {
          if (node.kind === "catch" && !Cause.isFailure(cause)) return Effect.failCause(cause)
          run.trace.push(lines.caught(id, hasLoss(cause)))
          hear(cause)
          return inner(node.other)
        })
      case "ensuring": {
        const finalizer = Effect.catchAllCause(compile(node.other, false), (cause) => Effect.succeed(hear(cause)))
        return Effect.onExit(inner(node.body), (exit) => Effect.zipRight(note("finalized", id, exit), finalizer))
      }
      case "bracket":
        return Effect.acquireUseRelease(
          acquire(node.other),
          () => inner(node.body),
          (_, exit) => note("released", id, exit)
        )
      case "resource":
        return Effect.acquireRelease(
          acquire(node.body),
          (_, exit) => Effect.zipRight(note("released", id, exit), step(id, "sleep"))
        )
      case "scoped":
        return Effect.scoped(inner(node.body))
      case "uninterruptible":
        return Effect.uninterruptible(compile(node.body, false))
      case "interruptible":
        return Effect.interruptible(compile(node.body, true))
      case "provide":
        return Effect.provideService(inner(node.body), Tag, id)
      case "span":
        return Effect.withSpan(inner(node.body), "span")
      case "permit":
        return permits.withPermits(1)(inner(node.body))
      case "deep":
        return Array.from({ length: 12 }).reduce<Compiled>((effect) => Effect.asVoid(effect), inner(node.body))
    }
  }

  const tasks = new Scheduler.MixedScheduler(2048)
  const scheduler = Scheduler.make((task, priority) => tasks.scheduleTask(task, priority), (fiber) => {
    if (fiber !== main) return false
    run.instructions++
    const losses = options.byInstruction?.get(run.instructions)
    if (losses === undefined) return fiber.currentOpCount > (options.yieldEvery ?? Infinity) && 0
    if (losses === 0) interrupt()
    else [...leases.values()].slice(-losses).forEach(lose)
    // Without a yield, the fiber would read its messages only after its next instruction.
    return 0
  })
  // The outermost node opens a scope.
  const compiled = compile(program, true) as Effect.Effect<unknown, unknown, LockBackend>
  const main: Fiber.RuntimeFiber<unknown, unknown> = Runtime.runFork(yield* Effect.runtime<LockBackend>(), compiled, {
    scheduler,
    immediate: false
  })
  const exit = yield* Fiber.await(main)

  const cause = Exit.isFailure(exit) ? exit.cause : Cause.empty
  const failure = isInterrupted ? "interrupted" : hasLoss(cause) ? "LockLost" : "other"
  run.trace.push(Exit.isSuccess(exit) ? "success" : failure)
  check(!Cause.isDie(cause), `dies: ${Cause.pretty(cause)}`)
  check(isInterrupted || !Cause.isInterrupted(cause), "ends with an interruption that nobody asked for")
  check(!Object.hasOwn(main, "isInterrupted"), "stays interrupted")
  check(isInterrupted !== Cause.isEmpty(main.getFiberRef(FiberRef.interruptedCause)), "mistakes a real interruption")
  check(unheard.size === 0 || Exit.isFailure(exit), "succeeds after a loss")
  check(resources.size === 0, `never releases ${[...resources]}`)
  check(forks.size === 0, "leaves fibers behind")
  check([...leases.values()].every(({ grant }) => !grant.isInUse), "keeps a lock")
  return run
})
