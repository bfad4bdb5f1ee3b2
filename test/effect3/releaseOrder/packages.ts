/** What the grid needs of each package, in addition to what the generated programs need. */
import * as Four from "effect"
import * as Three from "effect3"
import * as Memory3 from "../../../effect3/src/layers/Memory.ts"
import * as Memory from "../../../src/layers/Memory.ts"
import { four, three } from "../comparison/versions.ts"

export const onEffect4 = {
  ...four,
  Deferred: Four.Deferred,
  FiberMap: Four.FiberMap,
  FiberSet: Four.FiberSet,
  Layer: Four.Layer,
  RcMap: Four.RcMap,
  Scope: Four.Scope,
  Stream: Four.Stream,
  Memory,
  scopedLayer: Four.Layer.effectDiscard,
  scopedStream: Four.Stream.unwrap,
  withoutLogs: Four.Logger.layer([])
}

export type Package = typeof onEffect4

/** It has the types of Effect 4, so that one grid serves both packages. */
export const onEffect3 = {
  ...three,
  Deferred: Three.Deferred,
  FiberMap: Three.FiberMap,
  FiberSet: Three.FiberSet,
  Layer: Three.Layer,
  RcMap: Three.RcMap,
  Scope: Three.Scope,
  Stream: Three.Stream,
  Memory: Memory3,
  scopedLayer: Three.Layer.scopedDiscard,
  scopedStream: Three.Stream.unwrapScoped,
  withoutLogs: Three.Logger.remove(Three.Logger.defaultLogger)
} satisfies Record<keyof Package, unknown> as unknown as Package
