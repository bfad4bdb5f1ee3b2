/** A process that measures one contestant. Its first message is the task: see `harness/tasks.ts`. */
import { resolveContestant } from "./harness/Contestant.ts"
import { ownKey } from "./harness/ownKey.ts"
import { processorTime } from "./harness/processorTime.ts"
import { isMissing, slices } from "./harness/slices.ts"
import type {
  MemberAnswer,
  MemberTask,
  Phase,
  PhasesTask,
  RenewalTask,
  Round,
  RoundsAnswer,
  RoundTask,
  Task
} from "./harness/tasks.ts"
import { restOfWarmUp, warmUpNearby } from "./harness/warmUp.ts"

const say = (kind: string, value?: unknown) => void process.send?.({ kind, value })

/** Milliseconds on a clock that all processes of the machine share. */
const now = (): number => Number(process.hrtime.bigint()) / 1e6

const pause = (milliseconds: number) => new Promise<void>((resolve) => void setTimeout(resolve, milliseconds))

const told = (kind: string): Promise<{ readonly at: number }> =>
  new Promise((resolve) => {
    const listen = (message: { readonly kind: string; readonly at: number }) => {
      if (message.kind !== kind) return
      process.off("message", listen)
      resolve(message)
    }
    process.on("message", listen)
  })

const report = (error: unknown) => {
  say("problem", {
    missing: isMissing(error),
    text: error instanceof Error ? `${error.name}: ${error.message}` : String(error)
  })
}

// An unhandled rejection fails the contestant, and must not end this process.
process.on("uncaughtException", report)
process.on("unhandledRejection", report)
process.on("disconnect", () => process.exit())

// -----------------------------------------------------------------------------
// crowds
// -----------------------------------------------------------------------------

interface Open {
  waiter: number
  asked: number
  granted: number
  ended: number
}

const workFor = (milliseconds: number) => milliseconds > 0 ? () => pause(milliseconds) : () => undefined

const rounds = async (task: RoundTask) => {
  const session = await (await resolveContestant(task.contestant)).open(task.place)
  const work = workFor(task.work)
  const once = async (key: string, waiters: number): Promise<Round> => {
    const turns: Array<Open> = []
    const begin = now()
    await Promise.all(Array.from({ length: waiters }, (_, waiter) => {
      const turn: Open = { waiter, asked: 0, granted: Number.POSITIVE_INFINITY, ended: Number.POSITIVE_INFINITY }
      turns.push(turn)
      let asked = false
      return session.loop(key, {
        more: () => {
          if (asked) return false
          asked = true
          turn.asked = now()
          return true
        },
        held: () => {
          turn.granted = now()
          const working = work()
          if (working === undefined) {
            turn.ended = now()
            return
          }
          return working.then(() => {
            turn.ended = now()
          })
        }
      })
    }))
    return { milliseconds: now() - begin, turns }
  }
  const warm = now() + task.warmUp
  do await once(ownKey("warm"), task.waiters)
  while (now() < warm)
  // The parent clears the server's counters.
  say("ready")
  await told("go")
  const done: Array<Round> = []
  const since = processorTime()
  const deadline = now() + task.within
  while (done.length < task.rounds && (done.length === 0 || now() < deadline)) {
    done.push(await once(ownKey(done.length), task.waiters))
  }
  const answer: RoundsAnswer = { rounds: done, cpu: processorTime() - since }
  say("answer", answer)
}

const member = async (task: MemberTask) => {
  const contestant = await resolveContestant(task.contestant)
  await warmUpNearby(contestant, task.place, [ownKey("warm")], task.warmUp)
  const session = await contestant.open(task.place)
  const warm = now() + restOfWarmUp(task.place, task.warmUp)
  let taken = 0
  await session.loop(ownKey("warm"), {
    more: () => taken++ === 0 || now() < warm,
    held: () => {}
  })
  say("ready")
  const { at } = await told("go")
  const from = at + task.runIn
  const until = from + task.milliseconds
  const work = workFor(task.work)
  const turns: Array<Open> = []
  await pause(Math.max(0, at - now()))
  for (let waiter = 0; waiter < task.waiters; waiter++) {
    let turn: Open
    const begin = () => {
      turn = {
        waiter: task.first + waiter,
        asked: now(),
        granted: Number.POSITIVE_INFINITY,
        ended: Number.POSITIVE_INFINITY
      }
      if (turn.asked >= until) return false
      turns.push(turn)
      return true
    }
    const loop = session.loop(task.key, {
      more: () => pause(Math.random() * task.rest).then(begin),
      held: () => {
        const mine = turn
        mine.granted = now()
        const working = work()
        if (working === undefined) {
          mine.ended = now()
          return
        }
        return working.then(() => {
          mine.ended = now()
        })
      }
    })
    loop.catch(report)
  }
  await pause(Math.max(0, from - now()))
  const since = processorTime()
  await pause(Math.max(0, until - now()))
  const cpu = processorTime() - since
  const over = turns.filter(({ granted }) => granted >= from).map((turn) => ({
    ...turn,
    granted: turn.granted <= until ? turn.granted : Number.POSITIVE_INFINITY
  }))
  const answer: MemberAnswer = { turns: over, cpu }
  say("answer", answer)
}

// -----------------------------------------------------------------------------
// phases
// -----------------------------------------------------------------------------

const phases = async (task: PhasesTask) => {
  const session = await (await resolveContestant(task.contestant)).open(task.place)
  const phase = async (key: string, milliseconds: number): Promise<Phase> => {
    const begin = now()
    const end = begin + milliseconds
    let done = -1
    let held = 0
    let longest = 0
    let violations = 0
    let last = begin
    let over = false
    const loop = session.loop(key, {
      more: () => {
        if (over) return false
        const time = now()
        done++
        if (done > 0) {
          held--
          longest = Math.max(longest, time - last)
        }
        last = time
        return time < end
      },
      held: () => {
        if (++held !== 1) violations++
      }
    })
    // A call that hangs is abandoned, and counts with the time that it has taken so far.
    await Promise.race([loop, pause(milliseconds + 500)])
    over = true
    const time = now()
    return { done: Math.max(done, 0), milliseconds: time - begin, longest: Math.max(longest, time - last), violations }
  }
  await phase(ownKey("warm"), 100)
  for (let index = 0; index < task.phases; index++) {
    say("ready")
    await told("go")
    say("phase", await phase(ownKey(index), task.milliseconds))
  }
}

// -----------------------------------------------------------------------------

// Imported here, so that other tasks don't pay for loading effect-lock.
const renewal = async (task: RenewalTask) => {
  const { measureRenewal } = await import("./harness/renewal.ts")
  say("answer", await measureRenewal(task, say, told))
}

const run = (task: Task): Promise<void> => {
  switch (task.kind) {
    case "slices":
      return slices(task).then((answer) => say("answer", answer))
    case "rounds":
      return rounds(task)
    case "member":
      return member(task)
    case "phases":
      return phases(task)
    case "renewal":
      return renewal(task)
  }
}

process.once("message", (task: Task) => void run(task).catch(report))
