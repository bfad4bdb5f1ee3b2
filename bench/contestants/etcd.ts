import { NodeHttpClient } from "@effect/platform-node"
import { Layer } from "effect"
import type { LockBackend, LockOptions } from "effect-lock"
import * as Etcd from "effect-lock/layers/Etcd"
import type { Contestant, Location } from "../harness/Contestant.ts"
import { type Locked, ours, scoped, variants } from "./effectLoop.ts"

const layer = ({ url = "" }: Location, defaults: LockOptions) =>
  Layer.provide(Etcd.layer({ endpoints: [url], defaults }), NodeHttpClient.layerUndici)

// A caller that takes the same lock again has to wait for its release anyway.
let taken = 0
const rotatingKeys: Locked<LockBackend> = (key, body) => scoped(`${key}-${taken++ % 16}`, body)

export const contestants: ReadonlyArray<Contestant> = [
  ...variants(layer),
  {
    name: "effect-lock, awaitRelease and handOver: false, 16 locks in turn",
    role: "effect-lock",
    shapes: ["alone"],
    open: ours(layer, rotatingKeys, { awaitRelease: false, handOver: false })
  }
]
