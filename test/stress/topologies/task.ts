/** What a program is told to do. */
import type { RedisOptions } from "ioredis"

export interface Task {
  /** Of the counter server. */
  readonly socket: string
  readonly name: string
  readonly seed: string
  readonly ttl: number
  readonly increments: number
  /** No hold takes seconds. */
  readonly isShort: boolean
  readonly access: Access
}

/** How a program reaches the server. */
export interface Access {
  readonly options: RedisOptions
  /** The password is in this file, and changes: the program has a client of its own, which looks when it connects. */
  readonly passwordFile?: string
}

export const key = "counter"
