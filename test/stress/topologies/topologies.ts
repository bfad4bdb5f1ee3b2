/**
 * Common Redis deployments, and the faults that hit each of them while programs work.
 */
import { Effect, type Scope } from "effect"
import { writeFileSync } from "node:fs"
import * as path from "node:path"
import { temporaryFolder } from "../../../src/cli/drill/temporaryFolder.ts"
import { hostTime } from "../../../src/cli/drill/time.ts"
import type { Span } from "../../../src/cli/drill/timeline.ts"
import { type RedisBalancer, redisBalancer } from "../../support/servers/RedisBalancer.ts"
import { redisPair } from "../../support/servers/RedisPair.ts"
import { redisServer, sendCommand } from "../../support/servers/RedisServer.ts"
import { sentinel, untilConnected } from "../../support/servers/Sentinel.ts"
import { type Limits, until } from "../../support/until.ts"
import type { Access } from "./task.ts"

export interface Topology {
  readonly name: string
  readonly what: string
  readonly open: (progress: Progress) => Effect.Effect<Deployment, never, Scope.Scope>
}

/** How far the programs are, and what the seed decides. */
export interface Progress {
  /** From 0 to 1. */
  readonly random: () => number
  /** Waits until so much of the work is done, from 0 to 1. */
  readonly reach: (share: number) => Effect.Effect<void>
  /** Each repeated fault happens only once. */
  readonly isShort: boolean
}

export interface Deployment {
  readonly accessOf: (program: number) => Access
  /** The faults during the trial. */
  readonly events: Effect.Effect<void>
  /** When the server could lose locks. */
  readonly lossWindows?: ReadonlyArray<Span>
}

const host = "127.0.0.1"
const to = (port: number): Access => ({ options: { host, port } })

const unguarded = (port: number): Access => ({ ...to(port), restartGuard: false })

const between = ({ random }: Progress, from: number, to: number) => Math.round(from + random() * (to - from))

/** Again and again while they work, at moments that the seed decides. */
const often = (progress: Progress, maxTimes: number, event: Effect.Effect<unknown>): Effect.Effect<void> => {
  const times = progress.isShort ? 1 : maxTimes
  return Effect.forEach(
    Array.from({ length: times }, (_, index) => (index + 0.2 + 0.6 * progress.random()) * 0.8 / times),
    (share) =>
      progress.reach(share).pipe(Effect.andThen(Effect.sleep(between(progress, 0, 400))), Effect.andThen(event)),
    { discard: true }
  )
}

/** An event during which the server may lose locks. */
const lossWindow = (lossWindows: Array<Span>, event: Effect.Effect<unknown>) =>
  Effect.suspend(() => {
    const from = hostTime()
    // The span is open until the event ends.
    lossWindows.push({ from, to: Infinity })
    return Effect.map(event, () => {
      lossWindows.pop()
      lossWindows.push({ from, to: hostTime() })
    })
  })

const overBoth: Topology = {
  name: "balancer",
  what: "one address over a master and its replica; a connection gets either",
  open: (progress) =>
    Effect.gen(function*() {
      const pair = yield* redisPair()
      const balancer = yield* redisBalancer(() => (progress.random() < 0.4 ? pair.replica() : pair.master()).port)
      return {
        accessOf: () => to(balancer.port),
        events: often(progress, 3, sendCommand(pair.master().port, "CLIENT KILL TYPE pubsub"))
      }
    })
}

/** An address that follows the master, `late` milliseconds after it was changed; connections that are open stay. */
const moving = (name: string, what: string, late: readonly [number, number]): Topology => ({
  name,
  what,
  open: (progress) =>
    Effect.gen(function*() {
      const pair = yield* redisPair()
      const balancer = yield* redisBalancer(() => pair.master().port)
      const move = Effect.gen(function*() {
        const [before, after] = [pair.master().port, pair.replica().port]
        yield* balancer.route(() => before)
        const pause = between(progress, ...late)
        if (pause < 0) yield* Effect.andThen(balancer.route(() => after), Effect.sleep(-pause))
        yield* pair.switchOver
        yield* Effect.sleep(Math.max(pause, 0))
        yield* balancer.route(() => after)
      })
      return { accessOf: () => to(balancer.port), events: often(progress, 3, move) }
    })
})

const crash: Topology = {
  name: "crash",
  what: "the master is killed, its replica promoted, sometimes without the last writes; the old master comes back as a "
    + "replica, behind the same address",
  open: (progress) =>
    Effect.gen(function*() {
      const pair = yield* redisPair()
      const balancer = yield* redisBalancer(() => pair.master().port)
      const lossWindows: Array<Span> = []
      const event = Effect.gen(function*() {
        yield* balancer.route(() => pair.master().port)
        const isLate = progress.random() < 0.5
        const die = Effect.andThen(Effect.sleep(between(progress, 0, 300)), pair.crash)
        yield* lossWindow(lossWindows, isLate ? Effect.andThen(pair.part, die) : pair.crash)
        yield* pair.comeBack
        yield* balancer.route(() => (progress.random() < 0.4 ? pair.replica() : pair.master()).port)
        yield* sendCommand(pair.master().port, "CLIENT KILL TYPE pubsub")
      })
      return { accessOf: () => unguarded(balancer.port), events: often(progress, 2, event), lossWindows }
    })
}

/** Every other connection for commands. */
const killSome = (port: number) =>
  Effect.flatMap(sendCommand(port, "CLIENT LIST TYPE normal"), (said) =>
    Effect.forEach(
      [...said.matchAll(/^id=(\d+)/gm)].filter((_, index) => index % 2 === 0),
      ([, id]) => sendCommand(port, `CLIENT KILL ID ${id}`),
      { discard: true }
    ))

const bySentinel = (name: string, what: string, isPlanned: boolean, failoverDetector = false): Topology => ({
  name,
  what,
  open: (progress) =>
    Effect.gen(function*() {
      const pair = yield* redisPair()
      const [master, replica] = [pair.master(), pair.replica()]
      const { port } = yield* sentinel(master.port)
      yield* untilConnected(port, 1, "REPLICAS")
      const lossWindows: Array<Span> = []
      const isMaster = (port: number) =>
        Effect.map(sendCommand(port, "INFO replication"), (said) => /role:master/.test(said))
      const change = Effect.gen(function*() {
        if (isPlanned) yield* sendCommand(port, "SENTINEL FAILOVER main")
        else yield* master.kill
        yield* until("the replica is master", isMaster(replica.port), whileServersChange)
        yield* until(
          "Sentinel names the new master",
          Effect.map(
            sendCommand(port, "SENTINEL GET-MASTER-ADDR-BY-NAME main"),
            (said) => said.includes(String(replica.port))
          ),
          whileServersChange
        )
        // Until it becomes a replica, the old master still grants locks to the clients that are connected to it.
        if (isPlanned) yield* killSome(master.port)
        yield* until("the old master is a replica", Effect.map(isMaster(master.port), (is) => !is), whileServersChange)
      })
      return {
        accessOf: () => ({ options: { sentinels: [{ host, port }], name: "main", failoverDetector } }),
        events: often(progress, 1, lossWindow(lossWindows, change)),
        lossWindows
      }
    })
})

const nodes: Topology = {
  name: "cluster nodes",
  what: "a plain client before the nodes of a cluster: each node delivers the messages of all nodes",
  open: (progress) =>
    Effect.gen(function*() {
      const start = redisServer("--cluster-enabled", "yes", "--cluster-require-full-coverage", "no")
      const [one, other] = yield* Effect.all([start, start], { concurrency: 2 })
      yield* sendCommand(one.port, "CLUSTER ADDSLOTSRANGE 1 16383")
      yield* sendCommand(other.port, "CLUSTER ADDSLOTSRANGE 0 0")
      yield* sendCommand(one.port, `CLUSTER MEET ${host} ${other.port}`)
      for (const { port } of [one, other]) {
        yield* until(
          "the cluster has all slots",
          Effect.map(sendCommand(port, "CLUSTER INFO"), (said) => /state:ok/.test(said) && /slots_ok:16384/.test(said)),
          whileServersChange
        )
      }
      // The first connection of a program is for commands.
      const addresses = yield* Effect.forEach(
        allPrograms,
        () => redisBalancer((connection) => connection > 0 && progress.random() < 0.6 ? other.port : one.port)
      )
      return {
        accessOf: (program) => to(addresses[program]!.port),
        events: often(
          progress,
          3,
          Effect.all([one, other].map(({ port }) => sendCommand(port, "CLIENT KILL TYPE pubsub")))
        )
      }
    })
}

const astray: Topology = {
  name: "astray",
  what: "some programs' connections for messages never reach the server that takes their commands, but its replica",
  open: (progress) =>
    Effect.gen(function*() {
      const pair = yield* redisPair()
      const addresses = yield* Effect.forEach(allPrograms, (program) => {
        const isAstray = program === 0 || progress.random() < 0.4
        return redisBalancer((_, hasCommands) => (isAstray && hasCommands ? pair.replica() : pair.master()).port)
      })
      return {
        accessOf: (program) => to(addresses[program]!.port),
        events: often(progress, 2, killSome(pair.master().port))
      }
    })
}

/** One server, whose connections for messages get faults. */
const messages = (
  name: string,
  what: string,
  times: number,
  event: (
    at: { readonly port: number; readonly balancer: RedisBalancer; readonly progress: Progress }
  ) => Effect.Effect<
    unknown
  >
): Topology => ({
  name,
  what,
  open: (progress) =>
    Effect.gen(function*() {
      const { port } = yield* redisServer()
      const balancer = yield* redisBalancer(() => port)
      return { accessOf: () => to(balancer.port), events: often(progress, times, event({ port, balancer, progress })) }
    })
})

const rotated: Topology = {
  name: "credentials",
  what: "the password changes, and the old one ends with all its connections",
  open: (progress) =>
    Effect.gen(function*() {
      const { port } = yield* redisServer()
      const passwordFile = path.join(yield* temporaryFolder("topologies"), "password")
      let nth = 0
      const add = Effect.gen(function*() {
        yield* sendCommand(port, `ACL SETUSER app on >password-${++nth} ~* &* +@all`)
        yield* Effect.sync(() => writeFileSync(passwordFile, `password-${nth}`))
      })
      yield* add
      const rotate = Effect.gen(function*() {
        yield* add
        yield* Effect.sleep(between(progress, 0, 200))
        yield* sendCommand(port, `ACL SETUSER app <password-${nth - 1}`)
        yield* sendCommand(port, "CLIENT KILL USER app")
      })
      return {
        accessOf: () => ({ options: { host, port, username: "app" }, passwordFile }),
        events: often(progress, 3, rotate)
      }
    })
}

const forgetful: Topology = {
  name: "restart",
  what: "a server without persistence is killed and starts empty",
  open: (progress) =>
    Effect.gen(function*() {
      const server = yield* redisServer()
      const lossWindows: Array<Span> = []
      const restart = Effect.gen(function*() {
        yield* server.kill
        yield* Effect.sleep(between(progress, 0, 500))
        yield* server.start
      })
      return {
        accessOf: () => unguarded(server.port),
        events: often(progress, 2, lossWindow(lossWindows, restart)),
        lossWindows
      }
    })
}

/** A failover that Sentinel has to repeat takes minutes. */
const whileServersChange: Limits = { pause: "20 millis", within: "15 minutes" }

/** Programs of one trial, at most. */
const allPrograms = Array.from({ length: 6 }, (_, index) => index)

export const topologies: ReadonlyArray<Topology> = [
  overBoth,
  moving("failover", "a planned failover; the address moves a little before or after it", [-300, 300]),
  moving("late endpoint", "a planned failover; the address stays with the old master for up to three seconds", [
    500,
    3000
  ]),
  crash,
  bySentinel("sentinel crash", "the master is killed, and Sentinel promotes its replica", false),
  bySentinel("sentinel switch", "SENTINEL FAILOVER: the old master grants locks until it becomes a replica", true),
  bySentinel("sentinel tells", "the same, with clients that listen to Sentinel (failoverDetector)", true, true),
  nodes,
  astray,
  messages("silent", "connections for messages die silently", 3, ({ balancer }) => balancer.freeze),
  messages(
    "killed",
    "connections for messages are cut again and again",
    12,
    ({ port }) => sendCommand(port, "CLIENT KILL TYPE pubsub")
  ),
  messages("hanging", "messages come up to three seconds late", 4, ({ balancer, progress }) =>
    Effect.gen(function*() {
      yield* balancer.hold
      yield* Effect.sleep(between(progress, 50, 3000))
      yield* balancer.letGo
    })),
  rotated,
  forgetful
]
