// `npm run stress -- sim` simulates histories on all cores, until the time is up or a promise is broken.
//
//   --seconds 600                   from a random seed on, with all mixes of faults and all sizes; by default 60
//   --seeds 10000 [--from 0]        this many seeds of every mix instead; prints where to continue
//   --mix clocks                    only this mix; `--mix redis` is all of redis/…
//   --mix redis-parts               permits and readers on Redis; `records-parts` on versioned records
//   --mix recovery                  outages under long leases, after which no unwanted lock may stay taken
//   --mix programs --seeds 50000    generated programs that use the features together, on memory and on records
//   --mix programs/work             only those whose work misbehaves: it throws, ignores its signal, or stops its job
//   --mix jobs --seeds 1000         a scheduled job on machines that start, stop and crash, some of a released version
//   --seed 279 --mix clocks         prints one history
//   --processes 3 --rounds 3        the size of a history
//   --cores 1
import { availableParallelism } from "node:os"
import { type Failed, type Piece, ProcessPool } from "../../test/stress/simulation/processPool.ts"
import { historyOf, reportOf, simulations } from "../../test/stress/simulation/simulations.ts"
import { flagsOf } from "../flags.ts"

interface Work {
  readonly mixes: ReadonlyArray<string>
  readonly shapes: ReadonlyArray<{ readonly processes: number; readonly rounds: number }>
  readonly from: number
  readonly end: number
}

// Of every 32 pieces, 27 have small histories, four medium ones and one large ones. A large history takes as long as
// fifty small ones.
const mixedShapes = Array.from({ length: 32 }, (_, index) => {
  if (index === 31) return { processes: 8, rounds: 5 }
  return index % 8 === 7 || index === 30 ? { processes: 3, rounds: 3 } : { processes: 2, rounds: 1 }
})
const seedsOfPiece = 8

function* piecesOf({ end, from, mixes, shapes }: Work, isOver: () => boolean): Generator<Piece> {
  for (let at = from; at < end; at += seedsOfPiece) {
    // A seed gets the same shape, wherever a run begins.
    const shape = shapes[Math.floor(at / seedsOfPiece) % shapes.length]!
    for (const name of mixes) {
      if (isOver()) return
      yield { name, ...shape, from: at, to: Math.min(at + seedsOfPiece, end) }
    }
  }
}

const explore = async (seconds: number, cores: number, work: Work): Promise<Failed | undefined> => {
  const startedAt = performance.now()
  const elapsed = () => (performance.now() - startedAt) / 1000
  let done = 0
  // Pieces end in any order: all mixes have passed the seeds below `next`.
  let next = work.from
  const passed = new Map<number, number>()
  const summary = () => `${done} histories, ${Math.round(done / elapsed())} a second, ${Math.round(elapsed())} s`
  const histories = new ProcessPool(cores)
  const progress = setInterval(() => console.log(summary()), 5000)
  try {
    return await histories.run(piecesOf(work, () => elapsed() >= seconds), (each, { from }) => {
      done += each.histories
      if (each.failed === undefined) passed.set(from, (passed.get(from) ?? 0) + 1)
      while (passed.get(next) === work.mixes.length) next += seedsOfPiece
    })
  } finally {
    clearInterval(progress)
    histories.close()
    console.log(`${summary()}; every mix has passed the seeds from ${work.from} on: continue with --from ${next}`)
  }
}

const main = async () => {
  const values = flagsOf(import.meta.filename, {
    seconds: { type: "string" },
    seeds: { type: "string" },
    from: { type: "string" },
    seed: { type: "string" },
    mix: { type: "string" },
    processes: { type: "string" },
    rounds: { type: "string" },
    cores: { type: "string" }
  })
  const { mix: asked, ...numbers } = values
  const mixes = Object.keys(simulations).filter((name) =>
    asked === undefined || name === asked || name.startsWith(`${asked}/`)
  )
  const wrong = Object.values(numbers).find((each) => each !== undefined && !/^\d{1,9}$/.test(each))
  if (mixes.length === 0 || wrong !== undefined) {
    console.error(
      wrong === undefined ? `--mix is one of: ${Object.keys(simulations).join(", ")}` : `${wrong} is not a whole number`
    )
    return 2
  }
  const shape = { processes: Number(values.processes ?? 3), rounds: Number(values.rounds ?? 3) }
  if (values.seed !== undefined) {
    const seed = Number(values.seed)
    for (const name of mixes) {
      const outcome = await historyOf(name, seed, { ...shape, keepHistory: true })
      if (outcome.violations.length > 0) {
        console.log(await reportOf(name, seed, shape))
        return 1
      }
      if (mixes.length === 1) console.log(outcome.history.join("\n"))
      console.log(`seed ${seed} of ${name} passes: ${outcome.faults.length} faults, ${JSON.stringify(outcome.counts)}`)
    }
    return 0
  }
  const isCounted = values.seeds !== undefined
  const from = Number(values.from ?? (isCounted ? 0 : Math.floor(Math.random() * 1e9)))
  const end = isCounted ? from + Number(values.seeds) : Infinity
  const shapes = values.processes === undefined && values.rounds === undefined ? mixedShapes : [shape]
  const cores = Number(values.cores ?? availableParallelism())
  console.log(`${mixes.length} mixes, seeds from ${from} on, ${cores} cores`)
  const seconds = Number(values.seconds ?? (isCounted ? Infinity : 60))
  const failed = await explore(seconds, cores, { mixes, shapes, from, end })
  if (failed === undefined) return 0
  console.log(await reportOf(failed.name, failed.seed, failed))
  return 1
}

process.exitCode = await main()
