/**
 * This version and a released one on one store in memory. Each operation uses a new backend, so only the stored record
 * decides. The exception is one long-lived waiter of this version, which writes to the holders' records.
 */
import { assert, it } from "@effect/vitest"
import * as Effects from "effect"
import * as Records from "effect-lock/layers/Records"
import { createRequire } from "node:module"
import * as path from "node:path"
import { pathToFileURL } from "node:url"
import { latest } from "../support/released/versions.ts"
import { chance } from "../support/simulation/World.ts"
import { sized } from "../support/size.ts"

const [oldVersion, folder] = latest

const ours = { effect: Effects, records: Records }

const versionIn = async (folder: string): Promise<typeof ours> => {
  const found = createRequire(path.join(folder, "package.json"))
  const load = (name: string) => import(/* @vite-ignore */ pathToFileURL(found.resolve(name)).href)
  return { effect: await load("effect"), records: await load("effect-lock/layers/Records") }
}

// On the store's clock, which the test moves. The real time that the test takes is negligible.
const ttl = 100_000_000

const playOn =
  (entries: Map<string, { text: string; version: string; at: number }>, now: () => number) =>
  ({ effect: { Duration, Effect, Option, Stream }, records }: typeof ours) => {
    const get = (name: string) => {
      const entry = entries.get(name)
      return entry && { name, text: entry.text, version: entry.version, age: now() - entry.at, writtenAt: entry.at }
    }
    const store: Records.Store = {
      tellsAge: true,
      clockResolution: 0,
      isConditional: true,
      read: (name) => Effect.sync(() => get(name)),
      write: (name, text, version) =>
        Effect.sync(() =>
          entries.get(name)?.version === version
            ? entries.set(name, { text, version: crypto.randomUUID(), at: now() }).get(name)
            : undefined
        ),
      list: (prefix) =>
        Stream.fromIterable([...entries.keys()].flatMap((name) => name.startsWith(prefix) ? get(name)! : []))
    }
    const base = { key: "k", budget: Duration.minutes(1), ttl: Duration.millis(ttl) }
    const run = <A, E>(
      verb: (backend: Effects.Effect.Success<ReturnType<typeof Records.make>>) => Effects.Effect.Effect<A, E>
    ) => Effect.runPromise(Effect.scoped(Effect.flatMap(records.make(store), verb)))
    return {
      store,
      take: (caller: Caller) => run((it) => it.tryAcquire({ ...base, ...caller, metadata: {}, willWait: false })),
      renew: (caller: Caller, handle: string) => run((it) => it.renew({ ...base, ...caller, handle })),
      release: (caller: Caller, handle?: string) =>
        run((it) => it.release({ ...base, ...caller, handle: Option.fromUndefinedOr(handle), unanswered: !handle })),
      // 0.3 calls this internal operation `everywhere`.
      listed: () => run((it) => Stream.runCollect((it.listAllNamespaces ?? Reflect.get(it, "everywhere") as never)()))
    }
  }

/** A long-lived backend of this version, on the store's clock. */
const waiterOn = async (store: Records.Store, now: () => number) => {
  const { Clock, Duration, Effect, Option, Scope } = Effects
  const [millis, nanos] = [() => Date.now() + now(), () => BigInt(now()) * 1_000_000n]
  const clock: Effects.Clock.Clock = {
    currentTimeMillisUnsafe: millis,
    currentTimeMillis: Effect.sync(millis),
    sleep: () => Effect.never,
    currentTimeNanosUnsafe: nanos,
    currentTimeNanos: Effect.sync(nanos),
    monotonicTimeNanosUnsafe: nanos,
    monotonicTimeNanos: Effect.sync(nanos)
  }
  const run = Effect.runPromiseWith(Effects.Context.make(Clock.Clock, clock))
  const backend = await run(Scope.provide(Records.make(store), Scope.makeUnsafe()))
  const base = { key: "k", budget: Duration.minutes(1), ttl: Duration.millis(ttl) }
  return {
    ask: (caller: Caller) => run(backend.tryAcquire({ ...base, ...caller, metadata: {}, willWait: true })),
    giveUp: (caller: Caller) => run(backend.release({ ...base, ...caller, handle: Option.none(), unanswered: false }))
  }
}

interface Caller {
  readonly ownerId: string
  readonly part: { readonly permits: number; readonly limit: number } | undefined
}

const playBeside = async (theirs: typeof ours): Promise<void> => {
  let [stampsRenewedByOld, successorsOfOld, clocks] = [0, 0, 0]
  for (let seed = 0; seed < sized({ whole: 250, sample: 8 }); seed++) {
    const [next, entries] = [chance(seed, 0), new Map<string, { text: string; version: string; at: number }>()]
    let now = 0
    const both = [ours, theirs].map(playOn(entries, () => now))
    let holders: Array<{ caller: Caller; by: typeof both[number]; handle: string; until: number }> = []
    const waiter = await waiterOn(both[0]!.store, () => now)
    let waiting: Caller | undefined
    for (let step = 0; step < 60; step++) {
      now += Math.floor(next() * 3) * 0.15 * ttl
      holders = holders.filter(({ until }) => until > now)
      const [by, kind, holder] = [both[Math.floor(next() * 2)]!, next(), holders[Math.floor(next() * holders.length)]]
      const caller: Caller = {
        ownerId: `o${step}`,
        part: next() < (seed % 2 === 0 ? 0.7 : 0.2) ? { permits: 1, limit: 3 } : undefined
      }
      const where = `seed ${seed}, step ${step}`
      const checkReply = (asker: Caller, by: typeof both[number], reply: Awaited<ReturnType<typeof waiter.ask>>) => {
        const fits = asker.part === undefined
          ? holders.length === 0
          : holders.length < 3 && holders.every((each) => each.caller.part !== undefined)
        if (reply._tag === "Acquired") holders.push({ caller: asker, by, handle: reply.handle, until: now + ttl })
        assert(fits || reply._tag === "Held", `${where}: granted too early`)
      }
      if (holder !== undefined && kind < 0.3) {
        if (holder.by === both[1] && entries.get("n-/l-k")!.text.includes("successor")) successorsOfOld++
        if (holder.by === both[1] && entries.get("n-/l-k")!.text.includes("stamped")) stampsRenewedByOld++
        const reply = await holder.by.renew(holder.caller, holder.handle)
        assert(reply._tag === "Renewed", where)
        Object.assign(holder, { handle: reply.handle, until: now + ttl })
      } else if (holder !== undefined && kind < 0.35) {
        assert.strictEqual(await holder.by.release(holder.caller, holder.handle), "Released", where)
        holder.until = now
      } else if (kind < 0.55) {
        await by.release(caller)
      } else {
        checkReply(caller, by, await by.take(caller))
      }
      holders = holders.filter(({ until }) => until > now)
      // It asks only while the lock is held, as a poller beside a busy process does.
      if (holders.length > 0 && next() < 0.8) {
        waiting ??= { ...caller, ownerId: `w${step}` }
        const reply = await waiter.ask(waiting)
        checkReply(waiting, both[0]!, reply)
        if (reply._tag === "Held" && next() < 0.9) continue
        if (reply._tag === "Held") await waiter.giveUp(waiting)
        waiting = undefined
      }
    }
    now += ttl
    for (const { listed } of both) assert.isEmpty(await listed())
    assert.strictEqual(
      (await both[seed % 2]!.take({ ownerId: "last", part: undefined }))._tag,
      "Acquired",
      `seed ${seed}`
    )
    if (entries.has("n-/clock")) clocks++
  }
  assert.isAbove(Math.min(stampsRenewedByOld, successorsOfOld, clocks), 0)
}

const theirs = await versionIn(folder)
it(`${oldVersion} and this version respect each other's leases for their ttl, and take over the expired ones`, () =>
  playBeside(theirs))
