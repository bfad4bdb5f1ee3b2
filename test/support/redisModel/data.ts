/**
 * What one Redis keeps, and the commands on it that the lock's scripts use.
 */
import { type Reply, ReplyError } from "./lua.ts"

interface Entry {
  readonly value: string | ReadonlyMap<string, number>
  /** Milliseconds of the server's clock, or never. */
  readonly expiresAt: number
}

/** A key and its new value. A replica receives the result of a command, not the command. */
export type Change = readonly [key: string, entry: Entry | undefined]

type Run = (data: RedisData, key: string, args: ReadonlyArray<string>) => Reply

/** The keys of one server. */
export class RedisData {
  /** Microseconds of the server's clock, which stands still during a command or script. */
  time = 0
  isReplica = false
  entries = new Map<string, Entry>()
  private readonly onChange: (change: Change) => void

  constructor(onChange: (change: Change) => void) {
    this.onChange = onChange
  }

  get millis(): number {
    return Math.floor(this.time / 1000)
  }

  run(name: string, args: ReadonlyArray<string>): Reply {
    const command = commands[name]
    if (command === undefined) throw new ReplyError(`ERR unknown command '${name}'`)
    const [run, min] = command
    if (args.length < min) throw new ReplyError(`ERR wrong number of arguments for '${name.toLowerCase()}' command`)
    if (this.isReplica && writing.has(name)) {
      throw new ReplyError("READONLY You can't write against a read only replica.")
    }
    return run(this, args[0] ?? "", args.slice(1))
  }

  apply([key, entry]: Change): void {
    if (entry === undefined) this.entries.delete(key)
    else this.entries.set(key, entry)
  }

  change(key: string, value: Entry["value"] | undefined, expiresAt = Infinity): void {
    const change: Change = [key, value === undefined ? undefined : { value, expiresAt }]
    this.apply(change)
    this.onChange(change)
  }

  /** The key's entry, unless it has expired. A master deletes an expired key, and a replica waits for that deletion. */
  find(key: string): Entry | undefined {
    const entry = this.entries.get(key)
    if (entry === undefined || this.millis <= entry.expiresAt) return entry
    if (!this.isReplica) this.change(key, undefined)
    return undefined
  }

  text(key: string): string | undefined {
    const value = this.find(key)?.value
    if (value !== undefined && typeof value !== "string") throw wrongType
    return value
  }

  /** A sorted set, the first member first. */
  sorted(key: string): ReadonlyArray<readonly [member: string, score: number]> {
    return [...this.set(key)].sort(([a, one], [b, other]) => one - other || (a < b ? -1 : 1))
  }

  /** A mutable copy of a sorted set. */
  set(key: string): Map<string, number> {
    const value = this.find(key)?.value
    if (typeof value === "string") throw wrongType
    return new Map(value)
  }

  /** Replaces the members of a sorted set. */
  setTo(key: string, members: ReadonlyMap<string, number>): void {
    this.change(key, members.size === 0 ? undefined : members, this.find(key)?.expiresAt)
  }
}

// -----------------------------------------------------------------------------
// internal
// -----------------------------------------------------------------------------

const wrongType = new ReplyError("WRONGTYPE Operation against a key holding the wrong kind of value")

const integer = (text: string | undefined): number => {
  if (text === undefined || !/^-?\d{1,18}$/.test(text)) {
    throw new ReplyError("ERR value is not an integer or out of range")
  }
  return Number(text)
}

const set: Run = (data, key, [value = "", unit, life, condition]) => {
  if (unit === "KEEPTTL") {
    data.change(key, value, data.find(key)?.expiresAt)
    return "OK"
  }
  if (unit !== undefined && unit !== "PX") throw new ReplyError("ERR syntax error")
  if (unit !== undefined && integer(life) <= 0) throw new ReplyError("ERR invalid expire time in 'set' command")
  if (condition === (data.find(key) === undefined ? "XX" : "NX")) return null
  data.change(key, value, unit === undefined ? Infinity : data.millis + integer(life))
  return "OK"
}

const expire: Run = (data, key, [life]) => {
  const value = data.find(key)?.value
  if (value === undefined) return 0
  data.change(key, integer(life) > 0 ? value : undefined, data.millis + integer(life))
  return 1
}

const timeLeft: Run = (data, key) => {
  const entry = data.find(key)
  if (entry === undefined) return -2
  return entry.expiresAt === Infinity ? -1 : entry.expiresAt - data.millis
}

// Of one member.
const add: Run = (data, key, args) => {
  if (args.slice(0, 3).join(" ") === "XX INCR 0") return data.set(key).get(args[3]!)?.toString() ?? null
  const isNew = args[0] === "NX"
  const [score = "", member = ""] = isNew ? args.slice(1) : args
  const members = data.set(key)
  const isKnown = members.has(member)
  if (!isKnown || !isNew) data.setTo(key, members.set(member, Number(score)))
  return isKnown ? 0 : 1
}

const remove: Run = (data, key, [member = ""]) => {
  const members = data.set(key)
  if (!members.delete(member)) return 0
  data.setTo(key, members)
  return 1
}

const popFirst: Run = (data, key) => {
  const [first] = data.sorted(key)
  if (first === undefined) return []
  remove(data, key, [first[0]])
  return [first[0], String(first[1])]
}

const range: Run = (data, key, [from, to, option]) => {
  const found = data.sorted(key).slice(integer(from), integer(to) === -1 ? undefined : integer(to) + 1)
  return found.flatMap(([member, score]) => option === "WITHSCORES" ? [member, String(score)] : [member])
}

const erase: Run = (data, key, others) => {
  const found = [key, ...others].filter((each) => data.find(each) !== undefined)
  for (const each of found) data.change(each, undefined)
  return found.length
}

/** Each with the least number of its arguments. */
const commands: Readonly<Record<string, readonly [run: Run, min: number]>> = {
  GET: [(data, key) => data.text(key) ?? null, 1],
  SET: [set, 2],
  DEL: [erase, 1],
  EXISTS: [(data, key, others) => [key, ...others].filter((each) => data.find(each) !== undefined).length, 1],
  PEXPIRE: [expire, 2],
  PTTL: [timeLeft, 1],
  TIME: [({ time }) => [String(Math.floor(time / 1e6)), String(time % 1e6)], 0],
  ZADD: [add, 3],
  ZREM: [remove, 2],
  ZPOPMIN: [popFirst, 1],
  ZCARD: [(data, key) => data.set(key).size, 1],
  ZRANGE: [range, 3]
}

const writing = new Set(["SET", "DEL", "PEXPIRE", "ZADD", "ZREM", "ZPOPMIN"])
