/**
 * One modelled Redis: its keys, its clock, and its subscribers; and a master with its replica.
 */
import { type Change, RedisData } from "./data.ts"
import { evaluate, type Reply } from "./lua.ts"

/** A connection for messages, as the server that it stands on sees it. */
export interface Listener {
  readonly hear: (channel: string, message: string) => void
  /** The server has noticed that the subscriber is gone. */
  readonly isGone: () => boolean
}

/** How the time goes, and how to do something later: milliseconds. */
export interface Time {
  readonly now: () => number
  readonly after: (millis: number, run: () => void) => void
}

/** What a replica receives: a change of the keys, or a message. */
type Update = Change | { readonly channel: string; readonly message: string }

/** One server. */
export class RedisServer {
  readonly name: string
  readonly data: RedisData
  readonly channels = new Map<string, Set<Listener>>()
  /** How often it has restarted. A restart ends its connections. */
  life = 0
  /** By how many milliseconds its clock is ahead, and how much faster it runs. */
  ahead = 0
  rate = 1
  /** Until when it is down, or paused. */
  downUntil = -1
  stoppedUntil = -1
  /** Receives each message that a command publishes here. */
  onPublish: (message: string) => void = () => {}
  private readonly time: Time
  private readonly replicate: (update: Update) => void
  /** No two commands run at the same moment. */
  private busyUntil = 0

  /** `replicate` receives all that its replicas need. */
  constructor(name: string, time: Time, replicate: (update: Update) => void = () => {}) {
    this.name = name
    this.time = time
    this.replicate = replicate
    this.data = new RedisData(replicate)
  }

  get isDown(): boolean {
    return this.time.now() < this.downUntil
  }

  /** Stops the server for so long, and drops its connections. */
  stop(millis: number): void {
    this.life++
    this.downUntil = this.time.now() + millis
    this.channels.clear()
  }

  /** Its keys by its clock, as it is now. */
  currentData(): RedisData {
    this.data.time = this.clockAt(this.time.now())
    return this.data
  }

  /** One command, or a script that runs as one. */
  run(name: string, ...args: ReadonlyArray<string>): Reply {
    this.busyUntil = Math.max(this.time.now(), this.busyUntil + 0.002)
    this.data.time = this.clockAt(this.busyUntil)
    if (name !== "EVAL") return this.command([name, ...args])
    const [source = "", count, ...rest] = args
    const keys = Number(count)
    return evaluate(source, rest.slice(0, keys), rest.slice(keys), this.command)
  }

  /** Sends a message to this server's subscribers, and returns their number. */
  publish(channel: string, message: string): number {
    const hearing = this.listenersTo(channel)
    for (const listener of hearing) listener.hear(channel, message)
    return hearing.length
  }

  private clockAt(now: number): number {
    return Math.floor((now * this.rate + this.ahead) * 1000)
  }

  private readonly command = ([name = "", ...args]: ReadonlyArray<string>): Reply => {
    const [channel = "", message = ""] = args
    if (name === "PUBLISH") {
      // It is sent on whatever it answers.
      this.replicate({ channel, message })
      this.onPublish(message)
      return this.publish(channel, message)
    }
    if (name === "PUBSUB" && channel === "NUMSUB") return [message, this.listenersTo(message).length]
    return this.data.run(name, args)
  }

  /** The connections that it counts as listening. */
  listenersTo(channel: string): ReadonlyArray<Listener> {
    return [...this.channels.get(channel) ?? []].filter((listener) => !listener.isGone())
  }
}

/** A master, and a replica that follows it a little later. */
export class RedisPair {
  master: RedisServer
  replica: RedisServer
  /** How late the replica is, in milliseconds. */
  lag: number
  private readonly time: Time
  private sent: Array<{ readonly at: number; readonly update: Update }> = []

  constructor(time: Time, lag: number) {
    this.time = time
    this.lag = lag
    // What is published on a replica goes no further.
    const serverOf = (name: string): RedisServer =>
      new RedisServer(name, time, (update) => this.master.name === name && this.send(update))
    this.master = serverOf("A")
    this.replica = serverOf("B")
    this.replica.data.isReplica = true
  }

  /** The replica does what has reached it by now. */
  follow(until = this.time.now()): void {
    while (this.sent[0] !== undefined && this.sent[0].at <= until) {
      const { update } = this.sent.shift()!
      if ("channel" in update) this.replica.publish(update.channel, update.message)
      else this.replica.data.apply(update)
    }
  }

  /** The replica is promoted; what has not reached it is lost, unless it is waited for. */
  switch(loses: boolean): void {
    this.follow(loses ? undefined : Infinity)
    this.sent = []
    const { master, replica } = this
    this.master = replica
    this.replica = master
    replica.data.isReplica = false
    master.data.isReplica = true
    master.data.entries = new Map(replica.data.entries)
  }

  /** Both forget everything. */
  forget(): void {
    this.sent = []
    for (const { data } of [this.master, this.replica]) data.entries.clear()
  }

  private send(update: Update): void {
    const at = Math.max(this.sent.at(-1)?.at ?? 0, this.time.now() + this.lag)
    this.sent.push({ at, update })
    // The replica's subscribers get messages on time. Other changes are applied when they are read.
    if ("channel" in update && this.replica.channels.size > 0) {
      this.time.after(at - this.time.now(), () => this.follow())
    }
  }
}
