import { NodeServices } from "@effect/platform-node"
import { Layer } from "effect"
import type { LockOptions } from "effect-lock"
import * as File from "effect-lock/layers/File"
import * as path from "node:path"
import type { Contestant, Location } from "../harness/Contestant.ts"
import { ours, scoped, variants } from "./effectLoop.ts"

const layer = (blocking: boolean) => ({ directory = "" }: Location, defaults: LockOptions) =>
  Layer.provide(File.layer({ directory: path.join(directory, "locks"), blocking, defaults }), NodeServices.layer)

export const contestants: ReadonlyArray<Contestant> = [
  ...variants(layer(false)),
  { name: "effect-lock, blocking: true", role: "effect-lock", open: ours(layer(true), scoped) }
]
