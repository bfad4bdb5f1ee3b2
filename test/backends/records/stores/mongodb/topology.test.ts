/** When the driver counts as having given up. `MongoDb.replicaSet.full.test.ts` has these histories on real servers. */
import { assert, it } from "@effect/vitest"
import { Effect } from "effect"
import { TestClock } from "effect/testing"
import { EventEmitter } from "node:events"
import * as Topology from "../../../../../src/backends/records/stores/mongodb/topology.ts"

/** Watches a stand-in for a client with these options, and emits the driver's events. */
const watched = Effect.fnUntraced(function*(options: object = {}) {
  const client = Object.assign(new EventEmitter(), { options })
  const { setName, whyGivenUp } = yield* Topology.watch(client as never)
  return {
    setName,
    why: () => whyGivenUp()?.detail,
    becomes: (type: string, ...serverTypes: ReadonlyArray<string>) => {
      const servers = serverTypes.map((type) => ({
        type,
        setName: type.startsWith("RS") ? "main" : null,
        isWritable: ["RSPrimary", "Standalone", "Mongos"].includes(type)
      }))
      const setName = type.startsWith("ReplicaSet") ? "main" : null
      client.emit("topologyDescriptionChanged", {
        newDescription: { type, setName, servers: new Map(servers.entries()) }
      })
    },
    startsOver: () => client.emit("topologyOpening", {}),
    claimsPrimary: () =>
      client.emit("serverHeartbeatSucceeded", { reply: { isWritablePrimary: true, setName: "main" } })
  }
})

it.effect("a driver that has dropped every member has given up, and the set's name is remembered", () =>
  Effect.gen(function*() {
    const { becomes, setName, why } = yield* watched()
    becomes("ReplicaSetWithPrimary", "RSPrimary")
    becomes("ReplicaSetNoPrimary")
    assert.include(why(), "not a member of the expected replica set")
    becomes("Unknown", "Unknown")
    assert.strictEqual(setName(), "main")
  }))

it.effect("a long outage or election is no reason to give up", () =>
  Effect.gen(function*() {
    const { becomes, why } = yield* watched()
    becomes("ReplicaSetWithPrimary", "RSPrimary")
    for (const member of ["Unknown", "RSSecondary"]) {
      becomes("ReplicaSetNoPrimary", member)
      yield* TestClock.adjust("1 hour")
      assert.isUndefined(why())
    }
  }))

it.effect("a rejected primary counts only if it claims its role for longer than a deposed one could", () =>
  Effect.gen(function*() {
    const { becomes, claimsPrimary, why } = yield* watched()
    const claimsFor = (seconds: number) =>
      Effect.sync(claimsPrimary).pipe(Effect.andThen(TestClock.adjust(seconds * 1000)), Effect.map(claimsPrimary))
    becomes("ReplicaSetNoPrimary", "Unknown")
    yield* claimsFor(12)
    yield* TestClock.adjust("1 hour")
    assert.isUndefined(why())

    becomes("ReplicaSetWithPrimary", "RSPrimary", "Unknown")
    yield* claimsFor(60)
    becomes("ReplicaSetNoPrimary", "Unknown", "Unknown")
    yield* claimsFor(14)
    assert.isUndefined(why())
    yield* claimsFor(1)
    assert.include(why(), "election is older")
  }))

it.effect("claims from before the driver started over are no sign of a rejected primary", () =>
  Effect.gen(function*() {
    const { becomes, claimsPrimary, startsOver, why } = yield* watched()
    for (let starts = 0; starts < 3; starts++) {
      startsOver()
      claimsPrimary()
      becomes("ReplicaSetNoPrimary", "Unknown")
      assert.isUndefined(why())
      yield* TestClock.adjust("30 seconds")
    }
  }))

it.effect("a standalone server that becomes a secondary is given up, unless the connection is direct", () =>
  Effect.gen(function*() {
    const [found, direct] = [yield* watched(), yield* watched({ directConnection: true })]
    for (const { becomes, why } of [found, direct]) {
      becomes("Single", "Standalone")
      assert.isUndefined(why())
      becomes("Single", "RSSecondary")
    }
    assert.include(found.why(), "has become a secondary")
    assert.deepStrictEqual([found.setName(), direct.setName(), direct.why()], ["main", undefined, undefined])
  }))

it.effect("a client that has dropped its routers is kept, because a new one would accept a standalone server", () =>
  Effect.gen(function*() {
    const { becomes, why } = yield* watched()
    becomes("Sharded", "Mongos")
    becomes("Sharded")
    assert.isUndefined(why())
  }))
