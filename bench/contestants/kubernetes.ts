import { NodeHttpClient } from "@effect/platform-node"
import { Layer } from "effect"
import * as Kubernetes from "effect-lock/layers/Kubernetes"
import { variants } from "./effectLoop.ts"

export const contestants = variants(
  ({ url = "" }, defaults) =>
    Layer.provide(
      Kubernetes.layer({ endpoint: url, kubernetesNamespace: "default", defaults }),
      NodeHttpClient.layerUndici
    )
)
