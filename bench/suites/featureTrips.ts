/** Counts the round trips that a caller waits for in each feature, on several backends. */
import { Effect, type Layer, Logger, ManagedRuntime, Redacted, type Scope } from "effect"
import type { LockBackend } from "effect-lock"
import * as FromUrl from "effect-lock/fromUrl"
import { fromLayer, type Locks } from "effect-lock/promises"
import { type Calls, type Capability, type Feature, features } from "../contestants/features.ts"
import type { Location } from "../harness/Contestant.ts"
import { relayed } from "../harness/distance.ts"
import { exactly, type Measure } from "../harness/statistics.ts"
import type { Column, Row, Table } from "../harness/Table.ts"
import { roundTrips } from "./counts.ts"
import { only } from "./Suite.ts"

export interface Backend {
  readonly title: string
  readonly servers: Effect.Effect<Location, never, Scope.Scope>
  readonly urlOf: (location: Location) => string
  readonly has: ReadonlyArray<Capability>
}

export const featureTripsId = "distance-trips-features"

export const featureTripsTable = Effect.fnUntraced(function*(
  backends: ReadonlyArray<Backend>,
  log: (line: string) => void
): Effect.fn.Return<Table> {
  const wanted = features.filter(({ name }) => only.size === 0 || only.has(name))
  const cells = new Map(
    wanted.map((feature) => [feature, { floor: exactly(feature.floor) } as Record<string, Measure>])
  )
  for (const backend of backends) {
    log(`Round trips on ${backend.title}`)
    yield* Effect.scoped(Effect.gen(function*() {
      const servers = yield* backend.servers
      for (const [feature, row] of cells) {
        if (feature.needs !== undefined && !backend.has.includes(feature.needs)) continue
        const counts = yield* Effect.scoped(countFeature(feature, backend, servers))
        for (const [style, count] of counts) row[backend.title + style] = exactly(count)
        log(`  ${feature.name}: ${[...counts.values()].join(", ")}`)
      }
    }))
  }
  const column = (id: string, title = id): Column => ({ id, title, unit: "", digits: 0 })
  return {
    id: featureTripsId,
    title: "Round trips of each feature",
    about: `The round trips that the caller waits for, including the release, with default options and the server `
      + `${distance} ms away. Each count is the lowest of up to ${runs} runs. The floor is what a protocol made for that `
      + "call would need. A cell is empty if the backend or async code lacks the feature. PostgreSQL has the two "
      + "connections of a URL, which concurrent calls share.",
    columns: [column("floor"), ...backends.flatMap(({ title }) => styles.map((style) => column(title + style)))],
    rows: [...cells].map(([{ name }, values]): Row => ({ name, role: "effect-lock", status: "measured", values })),
    charts: []
  }
})

// -----------------------------------------------------------------------------
// internal
// -----------------------------------------------------------------------------

/** Far enough that a client sends a few hundred requests within one round trip. */
const distance = 60
/** A first run also opens connections and loads scripts, and a stalled machine can split a round trip in two. */
const runs = 3

/** What each style of code adds to the title of its backend's column. */
const styles = ["", ", async"] as const

type Style = (typeof styles)[number]

interface Client {
  readonly call: () => Promise<unknown>
  readonly close: () => Promise<void>
}

const silent = { info: () => {}, warn: () => {}, error: () => {} }

const locksOf = (layer: Layer.Layer<LockBackend, unknown>): Locks => fromLayer(layer, { logger: silent })

const clientOf = (style: Style, calls: Calls, layer: Layer.Layer<LockBackend, unknown>): Client => {
  if (style === ", async") {
    const locks = locksOf(layer)
    return { call: async () => calls.async?.(locks), close: locks.close }
  }
  const runtime = ManagedRuntime.make(layer)
  return {
    call: () => runtime.runPromise(Effect.provide(calls.effect(), Logger.layer([]))),
    close: () => runtime.dispose()
  }
}

const countFeature = Effect.fnUntraced(function*(feature: Feature, { urlOf }: Backend, direct: Location) {
  let onRequest = (): void => {}
  const { location } = yield* relayed(direct, {
    distance,
    onPiece: (_, direction) => direction === "request" ? onRequest() : undefined
  })
  const count = async ({ call }: Client): Promise<number> => {
    const beginsRoundTrip = roundTrips(distance)
    const starts: Array<number> = []
    onRequest = () => void (beginsRoundTrip() && starts.push(performance.now()))
    await call()
    // The caller has not waited for a request whose reply was still due when it returned.
    return starts.filter((start) => performance.now() - start >= distance).length
  }
  const other = yield* Effect.acquireRelease(
    Effect.sync(() => locksOf(FromUrl.layer(Redacted.make(urlOf(direct))))),
    ({ close }) => Effect.promise(close)
  )
  return yield* Effect.promise(async () => {
    const calls = await feature.arrange(other)
    const counts = new Map<Style, number>()
    for (const style of calls.async === undefined ? [styles[0]] : styles) {
      const open = () => clientOf(style, calls, FromUrl.layer(Redacted.make(urlOf(location))))
      let client = open()
      let lowest = Infinity
      for (let run = 0; run < runs && lowest > feature.floor; run++) {
        if (feature.isFirst && run > 0) client = await client.close().then(open)
        await calls.before?.()
        lowest = Math.min(lowest, await count(client))
      }
      await client.close()
      counts.set(style, lowest)
    }
    await calls.cleanUp?.()
    return counts
  })
})
