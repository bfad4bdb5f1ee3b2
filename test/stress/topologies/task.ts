/** A program's input. */
import type { RedisOptions } from "ioredis"

export interface Task {
  /** The counter server's socket. */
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
  /** A file with the password, which changes. The program's own client reads it before each connection. */
  readonly passwordFile?: string
  /** Off where the server loses writes, so that holders can overlap and the fence is put to the test. */
  readonly restartGuard?: boolean
}

export const key = "counter"
