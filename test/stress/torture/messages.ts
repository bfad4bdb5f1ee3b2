/** A worker's setup, and the commands that it reads from standard input. */
import type { Lane } from "./workloads.ts"

/** A command of the nemesis. */
export type Order =
  | { readonly tag: "skew"; readonly millis: number }
  | { readonly tag: "disk"; readonly failing: number }
  /** The worker stops its lanes, prints the number of new lanes, and starts them. */
  | { readonly tag: "lanes"; readonly lanes: ReadonlyArray<Lane> }
  | { readonly tag: "finish" }

/** How a backend is wrong on purpose: it gives one permit too many, or its parts last ten times their ttl. */
export const flaws = ["generous", "lasting"] as const

export type Flaw = (typeof flaws)[number]

/** What a worker is started with. */
export interface WorkerSetup {
  readonly name: string
  readonly socket: string
  readonly seed: string
  readonly lanes: ReadonlyArray<Lane>
  readonly ttl: number
  readonly backend: BackendSetup
  readonly flaw: Flaw | undefined
}

export type BackendSetup =
  | { readonly name: "file"; readonly directory: string }
  | { readonly name: "redis"; readonly url: string; readonly evicts: boolean; readonly closes?: boolean }
  /** `ways` has, for the port of each server, the port by which this process reaches it. */
  | { readonly name: "sentinel"; readonly port: number; readonly ways: ReadonlyArray<readonly [number, number]> }
  | { readonly name: "cluster"; readonly ways: ReadonlyArray<readonly [number, number]> }
  | { readonly name: "redlock"; readonly urls: ReadonlyArray<string> }
  | { readonly name: "etcd"; readonly urls: ReadonlyArray<string> }
  | { readonly name: "url"; readonly url: string }
  | { readonly name: "memcached"; readonly port: number }
  | { readonly name: "sql"; readonly kind: "postgres" | "mysql"; readonly port: number; readonly polls?: boolean }
  | { readonly name: "sqlite"; readonly file: string }
  | { readonly name: "gcs"; readonly url: string; readonly expiry: "observed" | "serverDate" }
  | {
    readonly name: "kubernetes"
    readonly url: string
    readonly ca: string
    readonly token: string
    readonly expiry: "observed" | "serverDate"
  }
