/** The commands of `worker.ts` for data outside the lock server: tokens in fences, and the marks of `Once`. */
import type * as Mysql from "@effect/sql-mysql2"
import type * as Postgres from "@effect/sql-pg"
import type * as Sqlite from "@effect/sql-sqlite-node"
import type * as Effects from "effect"
import type * as Package from "effect-lock"
import type * as HttpFence from "effect-lock/fences/Http"
import type * as RedisFence from "effect-lock/fences/Redis"
import type * as SqlFence from "effect-lock/fences/Sql"
import type * as MemoryLock from "effect-lock/layers/Memory"
import type * as Http from "effect/http"
import type * as Sql from "effect/sql/SqlClient"
import type { Redis } from "ioredis"
import type { Answering, Shown } from "./workerProtocol.ts"

/** Imports a module of the version that the process has. */
export type Load = <Module>(name: string) => Promise<Module>

/** The version's SQL client for the database at a URL of locks. */
export const clientOf = async (load: Load, url: string): Promise<Effects.Layer.Layer<Sql.SqlClient, unknown>> => {
  const { Redacted } = await load<typeof Effects>("effect")
  const { pathname, protocol } = new URL(url)
  const plain = Redacted.make(url.replace(/\?.*/, ""))
  switch (protocol) {
    case "sqlite:":
      return (await load<typeof Sqlite>("@effect/sql-sqlite-node")).SqliteClient.layer({
        filename: pathname
      })
    case "mysql:":
      return (await load<typeof Mysql>("@effect/sql-mysql2")).MysqlClient.layer({ url: plain })
    default:
      return (await load<typeof Postgres>("@effect/sql-pg")).PgClient.layer({ url: plain })
  }
}

export const answeringNotes = async (
  load: Load
): Promise<Answering<"claim" | "claimBeside" | "request" | "serve" | "step">> => {
  const { Effect, Layer, Option } = await load<typeof Effects>("effect")
  const { Fence, Once } = await load<typeof Package>("effect-lock")
  const Memory = await load<typeof MemoryLock>("effect-lock/layers/Memory")

  /** What a fence needs of a lease. */
  const leaseOf = ({ ownerId, token }: Shown) =>
    ({ key: "ledger", ownerId, fencingToken: Option.some(BigInt(token)) }) as Package.Lease

  const said = <A, E extends { readonly _tag: string }>(self: Effects.Effect.Effect<A, E>) =>
    Effect.runPromise(Effect.match(self, { onFailure: ({ _tag }) => _tag, onSuccess: () => "accepted" }))

  return {
    claim: async ({ resource, url, ...shown }) => {
      if (url.startsWith("redis:")) {
        const { claim } = await load<typeof RedisFence>("effect-lock/fences/Redis")
        const { Redis: Driver } = await load<{ readonly Redis: typeof Redis }>("ioredis")
        const driver = new Driver(url.replace(/\?.*/, ""))
        return said(claim(driver, leaseOf(shown), resource)).finally(() => driver.disconnect())
      }
      const { layer } = await load<typeof SqlFence>("effect-lock/fences/Sql")
      const register = Layer.provide(layer(), Layer.orDie(await clientOf(load, url)))
      return said(Fence.claim(leaseOf(shown), resource).pipe(Effect.provide(register)))
    },
    claimBeside: async ({ found, ...shown }) => {
      let mark = found
      const { claim } = Fence.conditional<number, never, never>({
        initial: 0,
        read: () => Effect.sync(() => ({ value: 0, version: "1", mark })),
        write: (_, next) => Effect.sync(() => (mark = next.mark) !== undefined)
      })
      return { said: await said(claim(leaseOf(shown))), left: mark ?? "" }
    },
    request: async ({ answered, ...shown }) => {
      const { client, header } = await load<typeof HttpFence>("effect-lock/fences/Http")
      const { HttpClient, HttpClientResponse } = await load<typeof Http>("effect/http")
      const headers = { "content-type": "application/problem+json" }
      const answer = () =>
        answered === undefined ? new Response(null, { status: 204 }) : new Response(answered, { status: 412, headers })
      let sent = ""
      const server = HttpClient.make((request) =>
        Effect.sync(() => {
          sent = request.headers[header] ?? ""
          return HttpClientResponse.fromWeb(request, answer())
        })
      )
      const asked = Effect.flatMap(client(leaseOf(shown)), (client) => client.get("http://localhost/")).pipe(
        Effect.provideService(HttpClient.HttpClient, server)
      )
      return { said: await said(asked), header: sent }
    },
    serve: async ({ after, header }) => {
      const { header: name, middleware } = await load<typeof HttpFence>("effect-lock/fences/Http")
      const { HttpServerRequest, HttpServerResponse } = await load<typeof Http>("effect/http")
      const app = middleware()(Effect.succeed(HttpServerResponse.empty()))
      const send = (header: string) => {
        const request = new Request("http://localhost/", { method: "PUT", headers: { [name]: header } })
        return Effect.provideService(app, HttpServerRequest.HttpServerRequest, HttpServerRequest.fromWeb(request))
      }
      const both = Effect.andThen(after === undefined ? Effect.void : send(after), send(header))
      const response = HttpServerResponse.toWeb(await Effect.runPromise(Effect.provide(both, Fence.layerMemory)))
      return { status: response.status, body: await response.text() }
    },
    step: async ({ fails = false, fingerprint, found, key }) => {
      const marks = new Map(Object.entries(found))
      const store = {
        get: (key: string) => Effect.sync(() => marks.get(key)),
        set: (key: string, value: string) => Effect.sync(() => marks.set(key, value))
      }
      const { step } = Once.marks(store, { fingerprint, ifFailed: "stop" })
      const work = () => fails ? Effect.fail({ _tag: "Broken" } as const) : Effect.succeed(1)
      const outcome = Once.run(key, step(key, work)).pipe(
        Effect.match({ onFailure: ({ _tag }) => _tag, onSuccess: ({ _tag }) => _tag }),
        Effect.provide(Memory.layer())
      )
      return { said: await Effect.runPromise(outcome), left: Object.fromEntries(marks) }
    }
  }
}
