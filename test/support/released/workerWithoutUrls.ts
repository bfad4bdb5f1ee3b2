/** Makes the layers of the first version, which has no URLs, from the URLs of the testbeds. A part of `worker.ts`. */
import type * as HttpClient from "@effect/platform-node/NodeHttpClient"
import type * as NodeServices from "@effect/platform-node/NodeServices"
import type * as Effects from "effect"
import type { LockBackend } from "effect-lock"

type Locks = Effects.Layer.Layer<LockBackend, unknown>

/** `load` imports a module of that version. */
export const layerWithoutUrls = async (
  url: string,
  load: <Module>(name: string) => Promise<Module>
): Promise<Locks> => {
  const [name, options] = layerAndOptionsOf(url)
  const { layer } = await load<{ layer: (options: object) => Locks }>(`effect-lock/layers/${name}`)
  const { Layer } = await load<typeof Effects>("effect")
  const { layerUndici } = await load<typeof HttpClient>("@effect/platform-node/NodeHttpClient")
  const platform = await load<typeof NodeServices>("@effect/platform-node/NodeServices")
  return Layer.provide(layer(options), [layerUndici, platform.layer])
}

const layerAndOptionsOf = (url: string): readonly [name: string, options: object] => {
  const [, hosts] = /^redlock:\/\/([^?]*)/.exec(url) ?? []
  if (hosts !== undefined) {
    const nodes = hosts.split(",").map((host) => `redis://${host}`)
    return ["Redlock", { nodes, restartGuard: false, nodeTimeout: "3 seconds" }]
  }
  const { host, hostname, pathname, port, protocol, searchParams } = new URL(url)
  switch (protocol) {
    case "file:":
      return ["File", { directory: pathname }]
    case "etcd:":
      return ["Etcd", { endpoints: [`http://${host}`] }]
    case "memcached:":
      return ["Memcached", { host: hostname, port: Number(port) }]
    case "gs:": {
      // That version needs a `Storage`, but reads only these members. It sends no credentials to an emulator.
      const storage = {
        apiEndpoint: searchParams.get("endpoint"),
        customEndpoint: true,
        authClient: { getRequestHeaders: () => ({}) }
      }
      return ["Gcs", { bucket: host, objectPrefix: pathname.slice(1), storage }]
    }
    default:
      return ["Redis", { url: url.replace(/\?.*/, ""), namespace: searchParams.get("namespace") }]
  }
}
