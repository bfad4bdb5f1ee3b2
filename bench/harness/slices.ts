/** Measures locks without contention. A contestant and its floors alternate in slices, in one child process. */
import { type Reference, resolveContestant, type Session } from "./Contestant.ts"
import { ownKey } from "./ownKey.ts"
import { processorTime, serverTimeAt } from "./processorTime.ts"
import { quantile, sorted } from "./statistics.ts"
import type { Slice, SlicesAnswer, SlicesTask } from "./tasks.ts"
import { warmUp } from "./warmUp.ts"

/** Whether a module is not installed. */
export const isMissing = (error: unknown): boolean =>
  error instanceof Error && "code" in error && error.code === "ERR_MODULE_NOT_FOUND"

class Sliced {
  readonly session: Session
  readonly keys: ReadonlyArray<string>
  readonly serverTime: () => Promise<number>
  violations = 0

  constructor(session: Session, keys: ReadonlyArray<string>, serverTime: () => Promise<number>) {
    this.serverTime = serverTime
    this.session = session
    this.keys = keys
  }

  async slice({ locksPerCaller, slice: milliseconds }: SlicesTask): Promise<Slice> {
    const times: Array<number> = []
    const serverSince = await this.serverTime()
    const since = processorTime()
    const begin = performance.now()
    const end = begin + milliseconds
    await Promise.all(this.keys.map((key) => {
      let held = 0
      let last = Number.NaN
      return this.session.loop(key, {
        more: () => {
          const time = performance.now()
          if (!Number.isNaN(last)) {
            times.push(time - last)
            held--
          }
          last = time
          return time < end || times.length < locksPerCaller * this.keys.length
        },
        held: () => {
          if (++held !== 1) this.violations++
        }
      })
    }))
    const took = performance.now() - begin
    const cpu = (processorTime() - since) / times.length
    const serverCpu = (await this.serverTime() - serverSince) / times.length
    const all = sorted(times)
    return { perSecond: times.length / took * 1000, p50: quantile(all, 0.5), p99: quantile(all, 0.99), cpu, serverCpu }
  }
}

const opened = async (task: SlicesTask, reference: Reference, index: number): Promise<Sliced> => {
  const contestant = await resolveContestant(reference)
  const keys = Array.from({ length: task.keys }, (_, key) => ownKey(`${index}-${key}`))
  return new Sliced(await contestant.open(task.location), keys, await serverTimeAt(task.location))
}

/** `ready` reports the end of the warm-up, and resolves when the measurement may begin. */
export const slices = async (task: SlicesTask, ready: () => Promise<unknown>): Promise<SlicesAnswer> => {
  const contestant = await opened(task, task.contestant, 0)
  const floors: Array<Sliced | undefined> = []
  // One after the other, because two may create the same table.
  for (const [index, floor] of task.floors.entries()) {
    floors.push(
      await opened(task, floor, index + 1).catch((error) => {
        if (isMissing(error)) return undefined
        throw error
      })
    )
  }
  await warmUp([contestant, ...floors.filter((floor) => floor !== undefined)], task.warmUp)
  await ready()
  const measured: Array<Slice> = []
  const measuredFloors: Array<Array<Slice>> = floors.map(() => [])
  const measureFloors = async () => {
    for (const [index, floor] of floors.entries()) {
      if (floor !== undefined) measuredFloors[index]?.push(await floor.slice(task))
    }
  }
  await measureFloors()
  for (let slice = 0; slice < task.slices; slice++) {
    measured.push(await contestant.slice(task))
    await measureFloors()
  }
  return { slices: measured, floors: measuredFloors, violations: contestant.violations }
}
