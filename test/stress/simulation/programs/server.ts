/**
 * What the processes of a program share, and the network between: its latency, its lost replies and its outages.
 */
import type * as Clock from "effect/Clock"
import * as Effect from "effect/Effect"
import * as Layer from "effect/Layer"
import * as Memory from "../../../../src/layers/Memory.ts"
import * as Records from "../../../../src/layers/Records.ts"
import { LockBackend } from "../../../../src/LockBackend.ts"
import { Unreachable } from "../../../../src/LockError.ts"
import * as FaultyBackend from "../../../../src/testing/FaultyBackend.ts"
import type { Stage } from "./caller.ts"
import type { Fault } from "./history.ts"
import { allKeys, type Event } from "./program.ts"

type Locks = Layer.Layer<LockBackend, unknown>
type NetworkEvent = Extract<Event, { _tag: "LostReply" | "Outage" }>

/** The layer of each process. */
export const serverOf = (stage: Stage, clock: Clock.Clock): (process: number) => Locks => {
  const { backend, connections, defaults, events, latency } = stage.program
  const store = Memory.makeStoreUnsafe({ clock })
  const texts: Texts = new Map()
  return (process) => {
    const own = events.flatMap((event) =>
      (event._tag === "LostReply" || event._tag === "Outage") && event.process === process ? [event] : []
    )
    const ofWrites = own.filter((event) => event._tag === "LostReply" && event.operation === "write")
    const ofOperations = own.filter((event) => !ofWrites.includes(event))
    const locks = backend === "memory"
      ? behindNetwork(stage, Memory.layer({ store, defaults }), ofOperations, latency)
      : behindNetwork(stage, Records.layer(storeOf(stage, texts, ofWrites), { defaults }), ofOperations, 0)
    return connections === 0 ? locks : withPool(locks, connections)
  }
}

const withPool = (locks: Locks, connections: number): Locks =>
  Layer.effect(LockBackend, Effect.flatMap(LockBackend, (inner) => LockBackend.make({ ...inner, connections }))).pipe(
    Layer.provide(locks)
  )

const operations = ["acquire", "renew", "release"] as const

const behindNetwork = (stage: Stage, locks: Locks, events: ReadonlyArray<NetworkEvent>, latency: number): Locks => {
  // Without a network, the core calls the memory backend by another path.
  if (events.length === 0 && latency === 0) return locks
  const faults = Effect.gen(function*() {
    const { inject } = yield* FaultyBackend.FaultyBackend
    for (const event of events) {
      const when = ({ operation, request }: FaultyBackend.Request) => meets(stage, event, operation, [request.key])
      yield* event._tag === "Outage"
        ? inject({ _tag: "Outage" }, { operation: operations, when })
        : inject({ _tag: "LostReply", as: event.as }, { times: 1, when })
    }
    if (latency > 0) yield* inject({ _tag: "Delay", by: latency }, { operation: operations })
  })
  return Layer.provideMerge(Layer.effectDiscard(faults), FaultyBackend.layer(locks))
}

/** Whether a request that is sent now meets the event. If so, the history has it. */
const meets = (
  { history, program, world }: Stage,
  event: NetworkEvent,
  operation: string,
  keys: ReadonlyArray<string>
): boolean => {
  const isMet = world.now >= event.at &&
    (event._tag === "Outage" ? world.now < event.at + event.millis : operation === event.operation)
  if (!isMet) return false
  const kind: Fault["kind"] = event._tag === "Outage" ? "outage" : event.as
  // A request that hangs keeps a connection from those for other keys.
  const affected = program.connections > 0 && kind === "hang" ? allKeys : keys
  for (const key of affected) history.faults.push({ at: world.now, process: event.process, key, operation, kind })
  world.note(`process ${event.process}: ${operation} of ${keys.join()} meets: ${kind}`)
  return true
}

type Texts = Map<string, { readonly text: string; readonly version: string; readonly at: number }>

const storeOf = (stage: Stage, texts: Texts, lostReplies: Array<NetworkEvent>): Records.Store => {
  const { program: { latency }, world } = stage
  const travel = latency === 0 ? Effect.yieldNow : Effect.sleep(latency / 2)
  const send = <A>(serve: () => A) => Effect.tap(Effect.map(travel, serve), () => travel)
  return {
    tellsAge: true,
    read: (name) =>
      send(() => {
        const found = texts.get(name)
        return found && { ...found, age: world.now - found.at }
      }),
    write: (name, text, version) => {
      const written = send(() => {
        if (texts.get(name)?.version !== version) return undefined
        const next = { text, version: String(Number(version ?? 0) + 1), at: world.now }
        texts.set(name, next)
        return next
      })
      // A record's name ends with its key. The record `clock` serves all keys.
      const keys = name.endsWith("clock") ? allKeys : [name.at(-1)!]
      const index = lostReplies.findIndex((event) => meets(stage, event, "write", keys))
      const [lost] = index < 0 ? [] : lostReplies.splice(index, 1)
      if (lost?._tag !== "LostReply") return written
      const reset = Effect.fail(new Unreachable({ detail: "the connection was reset" }))
      return Effect.andThen(written, lost.as === "hang" ? Effect.never : reset)
    }
  }
}
