/** The table's columns: the faults, and the errors with which docs/errors.md allows a process to give up on each. */
import { Effect } from "effect"
import { renameSync } from "node:fs"
import { certificate } from "../../../support/servers/certificate.ts"
import type { Backend, Setup, Site } from "./backends.ts"
import type { During, Front } from "./front.ts"

export interface Fault {
  readonly name: string
  /** `tls`: the run uses TLS. `source`: it also takes its credentials or certificates from a file. */
  readonly needs?: "tls" | "source"
  readonly onlyIf?: (backend: Backend) => boolean
  readonly apply: (site: Site, setup: Setup) => During
  /** The kinds of failure that may end a waiter whose backend has worked before. No other role may end. */
  readonly endsWaiter: ReadonlyArray<string>
  /** The further kinds that may end a waiter, or the build of the layer, in a process that has never worked. */
  readonly endsStart: ReadonlyArray<string>
}

const onFronts = (apply: (front: Front) => During) => ({ fronts }: Site): During => Effect.forEach(fronts, apply)

const resetConnections = onFronts(({ reset }) => reset)

const outage = { endsWaiter: [], endsStart: [] }

const errorPage = {
  status: 502,
  headers: { "content-type": "text/html" },
  body: "<html><head><title>502 Bad Gateway</title></head><body><h1>502 Bad Gateway</h1></body></html>\r\n"
}

export const faults: ReadonlyArray<Fault> = [
  { name: "refused connections", apply: onFronts(({ refusing }) => refusing), ...outage },
  { name: "reset connections", apply: onFronts(({ resetting }) => resetting), ...outage },
  { name: "silent connections", apply: onFronts(({ silent }) => silent), ...outage },
  {
    name: "a restart",
    apply: (site) =>
      Effect.andThen(
        Effect.forEach(site.servers, ({ start, stop }) => Effect.acquireRelease(stop, () => start)),
        onFronts(({ refusing }) => refusing)(site)
      ),
    ...outage
  },
  {
    name: "refused writes",
    apply: ({ refusingWrites }) => refusingWrites!,
    endsWaiter: ["Unauthorized", "Misconfigured"],
    endsStart: []
  },
  {
    name: "a rejected login",
    apply: (site) => Effect.andThen(site.rejectingLogins!, resetConnections(site)),
    endsWaiter: [],
    endsStart: ["Unauthorized"]
  },
  {
    name: "a wrong certificate",
    needs: "tls",
    apply: (site) =>
      Effect.flatMap(
        certificate,
        (other) => site.presenting?.(other) ?? onFronts(({ presenting }) => presenting(other))(site)
      ),
    endsWaiter: [],
    endsStart: ["Misconfigured"]
  },
  {
    name: "a proxy's error page",
    onlyIf: ({ speaksHttp }) => speaksHttp,
    apply: onFronts(({ intercepting }) => intercepting(() => errorPage)),
    ...outage
  },
  {
    name: "an error page in place of the protocol",
    onlyIf: ({ speaksHttp }) => !speaksHttp,
    apply: onFronts(({ answering }) =>
      answering(`HTTP/1.1 502 Bad Gateway\r\nConnection: close\r\n\r\n${errorPage.body}`)
    ),
    endsWaiter: ["Protocol"],
    endsStart: []
  },
  {
    name: "a source that throws",
    needs: "source",
    apply: Effect.fnUntraced(function*(site, { tls }) {
      const rename = (from: string, to: string) => Effect.sync(() => renameSync(from, to))
      const [file, away] = [tls!.file, `${tls!.file}.away`]
      yield* Effect.acquireRelease(rename(file, away), () => rename(away, file))
      yield* site.expiringTokens ?? Effect.void
      yield* resetConnections(site)
    }),
    endsWaiter: [],
    endsStart: ["Unauthorized", "Misconfigured"]
  }
]
