/** Every backend that has a server, and the way to it through relays. */
import { Effect, type Scope } from "effect"
import { readFileSync, writeFileSync } from "node:fs"
import { type Relay, relay, type RelayOptions } from "./relay.ts"
import { isInstalled } from "./ServerProcess.ts"
import type { Store } from "./stores.ts"
import { urls } from "./urls.ts"

export interface NetworkServer {
  /** The backend's name. */
  readonly name: string
  readonly isInstalled: boolean
  /** Starts the server, and returns the URL of its locks. */
  readonly url: Effect.Effect<string, unknown, Scope.Scope>
}

/** The servers that a relay can stand in front of, with these of the five stores. */
export const networkServers = (stores: ReadonlyArray<Store>): ReadonlyArray<NetworkServer> => [
  // A Sentinel names the master's own port, which no relay is in front of.
  ...urls.filter(({ scheme }) => !["file", "sqlite", "redis+sentinel"].includes(scheme))
    .map(({ backend, isInstalled, url }) => ({
      name: backend,
      isInstalled,
      url: Effect.map(url, (url) => /^(postgres|mysql)/.test(url) ? `${url.split("?")[0]}?connections=10` : url)
    })),
  ...stores.map(({ backend, program, start, url }) => ({
    name: backend,
    isInstalled: isInstalled(program),
    url: Effect.map(start, ({ port }) => url(port))
  }))
]

let kubeconfigs = 0

/** A URL of the same locks, with a relay in front of each of its servers. */
export const throughRelays = Effect.fnUntraced(function*(url: string, options?: RelayOptions) {
  const relays: Array<Relay> = []
  const rerouted = Effect.fnUntraced(function*(text: string) {
    for (const [port] of Array.from(text.matchAll(/(?<=127\.0\.0\.1(?::|%3A))\d+/g))) {
      const between = yield* relay(Number(port), options)
      relays.push(between)
      text = text.replace(port, String(between.port))
    }
    return text
  })
  const kubeconfig = url.startsWith("k8s:") ? new URL(url).searchParams.get("kubeconfig") : null
  if (kubeconfig === null) return { url: yield* rerouted(url), relays }
  const suffix = ++kubeconfigs
  writeFileSync(kubeconfig + suffix, yield* rerouted(readFileSync(kubeconfig, "utf8")))
  return { url: url + suffix, relays }
})
