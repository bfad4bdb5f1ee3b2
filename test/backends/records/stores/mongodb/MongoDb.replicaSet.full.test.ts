/** A running process finds its replica set again, and never takes a lock outside that set. */
import { assert, it } from "@effect/vitest"
import { Clock, Effect } from "effect"
import { Lock, LockBackend } from "effect-lock"
import { type AddressInfo, connect, createServer, type Socket } from "node:net"
import { backendAt, type Made, patient, tried } from "../../../../support/backends/storeLocks.ts"
import { describeStore } from "../../../../support/servers/describeStore.ts"
import { serverProcess } from "../../../../support/servers/ServerProcess.ts"
import { mongoCommand, mongodb, mongoLocal } from "../../../../support/servers/stores.ts"
import { until } from "../../../../support/until.ts"
import { untilItSucceeds } from "../../clients/serverTests.ts"

const admin = (port: number, command: object) =>
  mongoCommand(`${mongoLocal(port)}&serverSelectionTimeoutMS=1000`, "admin", command)

/** The port of a server that runs standalone, or else belongs to a set that is not initiated yet. */
const mongod = Effect.fnUntraced(function*(setName?: string) {
  const { port } = yield* serverProcess({
    name: "mongodb",
    command: ({ directory, port }) => [
      "mongod",
      ...`--bind_ip 127.0.0.1 --port ${port} --nounixsocket --wiredTigerCacheSizeGB 0.25 --quiet`.split(" "),
      `--dbpath=${directory}`,
      ...setName === undefined ? [] : ["--replSet", setName, "--oplogSize", "64"]
    ],
    answers: (port) => Effect.isSuccess(Effect.tryPromise(() => admin(port, { ping: 1 })))
  })
  return port
})

const untilPrimary = (port: number) =>
  until("the member is primary", untilItSucceeds(() => admin(port, { hello: 1 })), (is) => is["isWritablePrimary"], {
    pause: "200 millis"
  })

/** An address that leads to another port, or nowhere. `leadTo` also closes its connections. */
const movableAddress = Effect.gen(function*() {
  let target: number | undefined
  const sockets = new Set<Socket>()
  const leadTo = (port: number | undefined) => {
    target = port
    for (const socket of sockets) socket.destroy()
  }
  const server = createServer((client) => {
    if (target === undefined) return void client.destroy()
    const pair = [client, connect(target, "127.0.0.1")] as const
    client.pipe(pair[1]).pipe(client)
    for (const socket of pair) {
      sockets.add(socket)
      socket.on("error", () => {}).on("close", () => pair.forEach((each) => sockets.delete(each.destroy())))
    }
  })
  yield* Effect.acquireRelease(
    Effect.callback<void>((resume) => void server.listen(0, "127.0.0.1", () => resume(Effect.void))),
    () => Effect.sync(() => (server.close(), leadTo(undefined)))
  )
  return { leadTo, port: (server.address() as AddressInfo).port }
})

type Address = Effect.Success<typeof movableAddress>

/** Starts a set with one member, points that member's address at it, and returns the server's own port. */
const setAt = Effect.fnUntraced(function*(address: Address, name = "locks") {
  const port = yield* mongod(name)
  address.leadTo(port)
  const members = [{ _id: 0, host: `127.0.0.1:${address.port}` }]
  yield* untilItSucceeds(() => admin(port, { replSetInitiate: { _id: name, members } }))
  yield* untilPrimary(port)
  return port
})

/** A backend that has worked, and keeps its client. */
const runningAt = Effect.fnUntraced(function*({ port }: Address, query = "") {
  const made: Made = Effect.succeed(yield* backendAt(`mongodb://127.0.0.1:${port}/app${query}`))
  assert.strictEqual(yield* tried(made, "first"), "granted")
  return made
})

const untilGranted = (made: Made, key: string) =>
  until("the lock is granted", tried(made, key, 6000), (outcome) => outcome === "granted", { pause: "200 millis" })

describeStore(mongodb, () => {
  for (const [stranger, name] of [["a standalone server", undefined], ["another set", "other"]] as const) {
    it.live(`no lock is taken on ${stranger} at the member's address, and the set is found when it returns`, () =>
      Effect.gen(function*() {
        const member = yield* movableAddress
        const other = yield* name === undefined ? mongod() : setAt(member, name)
        const home = yield* setAt(member)
        const processes = [yield* runningAt(member), yield* runningAt(member, "?replicaSet=locks")]
        const assertRefused = (made: Made) =>
          Effect.gen(function*() {
            const attempt = Effect.tap(
              tried(made, "held", 6000),
              (outcome) => Effect.sync(() => assert.notStrictEqual(outcome, "granted"))
            )
            // The second refusal comes from a client that has replaced the first.
            const refusal = until(
              "the server is refused",
              attempt,
              (outcome) => /Unreachable: the server is not a member of the expected replica set/.test(outcome)
            )
            yield* Effect.replicateEffect(refusal, 2)
          })
        yield* Effect.gen(function*() {
          member.leadTo(other)
          yield* Effect.forEach(processes, assertRefused, { concurrency: "unbounded" })
          member.leadTo(home)
          for (const made of processes) {
            yield* untilGranted(made, "free")
            assert.match(yield* tried(made, "held"), /is held by/)
          }
        }).pipe(
          Lock.guard("held", patient),
          Effect.provideServiceEffect(LockBackend, backendAt(`mongodb://127.0.0.1:${home}/app?directConnection=true`))
        )
      }))
  }

  it.live("a set that is created anew is found, although it counts its elections from 1 again", () =>
    Effect.gen(function*() {
      const member = yield* movableAddress
      const first = yield* setAt(member)
      yield* Effect.promise(() => admin(first, { replSetStepDown: 1, secondaryCatchUpPeriodSecs: 0, force: true }))
      yield* untilPrimary(first)
      const running = yield* runningAt(member, "?replicaSet=locks")
      yield* setAt(member)
      yield* untilGranted(running, "k")
    }))

  it.live("a member that is announced at an unreachable address is not blamed on an election", () =>
    Effect.gen(function*() {
      const member = yield* movableAddress
      const home = yield* setAt(member)
      member.leadTo(undefined)
      const url = `mongodb://127.0.0.1:${home}/app?replicaSet=locks&serverSelectionTimeoutMS=2000`
      const made: Made = Effect.succeed(yield* backendAt(url))
      // A primary counts as rejected once it has claimed its role for 15 seconds.
      const end = (yield* Clock.currentTimeMillis) + 22_000
      while ((yield* Clock.currentTimeMillis) < end) {
        const outcome = yield* tried(made, "k", 1500)
        assert.match(outcome, /Unreachable|TimedOut/)
        assert.notInclude(outcome, "election")
        yield* Effect.sleep(100)
      }
      member.leadTo(home)
      yield* untilGranted(made, "k")
    }))

  it.live("after an outage, the client returns to the member that it discovered, although the URL's address is dead", () =>
    Effect.gen(function*() {
      const [seed, member] = [yield* movableAddress, yield* movableAddress]
      const home = yield* setAt(member)
      seed.leadTo(home)
      const running = yield* runningAt(seed, "?replicaSet=locks")
      for (const address of [seed, member]) address.leadTo(undefined)
      for (const key of "abc") assert.match(yield* tried(running, key, 6000), /Unreachable/)
      member.leadTo(home)
      yield* untilGranted(running, "k")
    }))
})
