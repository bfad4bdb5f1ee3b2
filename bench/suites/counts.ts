/** Counts the requests for a free lock or permit. A count does not depend on the machine. */
import { Effect } from "effect"
import type { Direction } from "../../test/support/servers/relay.ts"
import type { Contestant, Location } from "../harness/Contestant.ts"
import { relayed } from "../harness/distance.ts"
import { ownKey } from "../harness/ownKey.ts"
import { isMissing } from "../harness/slices.ts"
import { measure } from "../harness/statistics.ts"
import { type Column, type Row, values } from "../harness/Table.ts"

/** How much a chunk of data adds to the count. */
export type Count = (piece: Buffer, direction: Direction) => number

/**
 * Tells for each request whether it begins a round trip to a server that is `distance` milliseconds away. A request
 * that comes sooner after the latest beginning can't depend on that one's reply, so it shares its round trip.
 */
export const roundTrips = (distance: number): () => boolean => {
  let beganAt = -Infinity
  return () => {
    const now = performance.now()
    if (now - beganAt < distance) return false
    beganAt = now
    return true
  }
}

/** Pipelined requests count as one round trip. */
export const countRoundTrips = (): Count => {
  const beginsRoundTrip = roundTrips(distance)
  return (_, direction) => direction === "request" && beginsRoundTrip() ? 1 : 0
}

export const countedLocks = 9

export const countColumns: ReadonlyArray<Column> = [
  { id: "take", title: "to reacquire", unit: "", digits: 0 },
  { id: "takeNew", title: "to acquire a new key", unit: "", digits: 0 },
  { id: "giveBack", title: "to release", unit: "", digits: 0 }
]

/** Far enough that requests which are sent together have all passed before the first reply. */
const distance = 20

export const countedRow = (name: string, contestant: Contestant, direct: Location, count: Count): Effect.Effect<Row> =>
  Effect.scoped(Effect.gen(function*() {
    let sum = 0
    const { location } = yield* relayed(direct, { distance, onPiece: (piece, way) => void (sum += count(piece, way)) })
    const session = yield* Effect.acquireRelease(
      Effect.promise(() => contestant.open(location)),
      ({ close }) => Effect.promise(close)
    )
    const counted = async (keyOf: (index: number) => string) => {
      const [take, giveBack]: [Array<number>, Array<number>] = [[], []]
      for (let index = 0; index < countedLocks; index++) {
        let acquisitions = 0
        sum = 0
        await session.loop(ownKey(`${name}-${keyOf(index)}`), {
          more: () => acquisitions++ === 0,
          held: () => {
            take.push(sum)
            sum = 0
          }
        })
        giveBack.push(sum)
      }
      return { take: measure(take), giveBack: measure(giveBack) }
    }
    return yield* Effect.promise(async (): Promise<Row> => {
      // Connections, scripts and prepared statements are made once.
      await counted(() => "used")
      const used = await counted(() => "used")
      const { take: takeNew } = await counted((index) => `new-${index}`)
      return { name, role: contestant.role, status: "measured", values: values({ ...used, takeNew }) }
    })
  })).pipe(Effect.catchDefect((error) =>
    Effect.succeed<Row>({
      name,
      role: contestant.role,
      values: {},
      ...(isMissing(error) ? { status: "not installed" } : { status: "failed", detail: String(error) })
    })
  ))
