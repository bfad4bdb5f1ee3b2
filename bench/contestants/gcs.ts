import { NodeHttpClient } from "@effect/platform-node"
import { Layer } from "effect"
import * as Gcs from "effect-lock/layers/Gcs"
import { variants } from "./effectLoop.ts"

export const contestants = variants(
  ({ url = "" }, defaults) =>
    Layer.provide(
      Gcs.layer({ bucket: "locks", endpoint: url, expiry: "serverDate", defaults }),
      NodeHttpClient.layerUndici
    )
)
