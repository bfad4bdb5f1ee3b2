/** A counter in each kind of resource that can have a fence. */
import { NodeHttpClient, NodeHttpServer } from "@effect/platform-node"
import { Effect, Layer, type Scope } from "effect"
import { Fence, type Lease } from "effect-lock"
import * as HttpFence from "effect-lock/fences/Http"
import * as RedisFence from "effect-lock/fences/Redis"
import * as SqlFence from "effect-lock/fences/Sql"
import { HttpClient, HttpClientRequest, HttpServer, HttpServerRequest, HttpServerResponse } from "effect/http"
import { SqlClient } from "effect/sql/SqlClient"
import { Redis } from "ioredis"
import { createServer } from "node:http"
import { clientOf, type Open } from "../support/backends/sqlClients.ts"
import { conditionalStore } from "../support/conditionalStore.ts"

/** Access to the counter for a holder that has claimed the fence. */
export interface Access {
  readonly read: Effect.Effect<number>
  readonly write: (value: number) => Effect.Effect<void, Fence.FenceRejected>
}

export interface Counter {
  readonly claim: (lease: Lease) => Effect.Effect<Access, Fence.FenceRejected>
  readonly reset: (seen: Fence.Token, to: Fence.Token) => Effect.Effect<void, Fence.FenceRejected>
  /** As if there were no fence. */
  readonly read: Effect.Effect<number>
  readonly write: (value: number) => Effect.Effect<void>
}

const name = "counter"

/** Any other error is a defect of the test. */
export const orRefused = <A, E, R>(self: Effect.Effect<A, E, R>): Effect.Effect<A, Fence.FenceRejected, R> =>
  Effect.catch(self, (error) => error instanceof Fence.FenceRejected ? Effect.fail(error) : Effect.die(error))

/** One behind a `Fence.Register`. */
const registered = (
  register: Fence.Register["Service"],
  read: Effect.Effect<number>,
  write: (value: number) => Effect.Effect<void>
): Counter => ({
  claim: (lease) =>
    Fence.claim(lease, name).pipe(
      Effect.map(({ guard }) => ({ read, write: (value: number) => orRefused(guard(write(value))) })),
      Effect.provideService(Fence.Register, register),
      orRefused
    ),
  reset: (seen, to) => orRefused(register.reset(name, { seen, to })),
  read,
  write
})

export const inMemory: Effect.Effect<Counter, never, Scope.Scope> = Effect.gen(function*() {
  const register = yield* Effect.provideContext(Fence.Register, yield* Layer.build(Fence.layerMemory))
  let count = 0
  return registered(register, Effect.sync(() => count), (value) => Effect.sync(() => void (count = value)))
})

export const inConditionalStore: Effect.Effect<Counter> = Effect.sync(() => {
  const { store, value } = conditionalStore()
  const { claim, reset } = Fence.conditional(store)
  return {
    claim: (lease) =>
      Effect.map(orRefused(claim(lease, "counter")), ({ read, update }) => ({
        read: Effect.orDie(read),
        write: (value) => orRefused(Effect.asVoid(update(() => Effect.succeed(value))))
      })),
    reset: (seen, to) => orRefused(reset("counter", { seen, to })),
    read: value,
    write: (value) =>
      Effect.gen(function*() {
        const stored = yield* store.read("counter")
        yield* store.write("counter", { value, mark: stored?.mark ?? "" }, stored?.version)
      }).pipe(Effect.orDie)
  }
})

export const inDatabase = (open: Open) =>
  Effect.gen(function*() {
    const sql = yield* Effect.orDie(open)
    const context = yield* Layer.build(SqlFence.layer().pipe(Layer.provide(Layer.succeed(SqlClient, sql))))
    const register = yield* Effect.provideContext(Fence.Register, context)
    const rows = Effect.orDie(sql<{ n: number }>`SELECT n FROM counter`)
    return registered(
      register,
      Effect.map(rows, ([row]) => row!.n),
      (value) => Effect.orDie(Effect.asVoid(sql`UPDATE counter SET n = ${value}`))
    )
  })

const inRedis = (port: string) =>
  Effect.gen(function*() {
    const redis = yield* Effect.acquireRelease(
      Effect.sync(() => new Redis(Number(port), "127.0.0.1")),
      (redis) => Effect.sync(() => redis.disconnect())
    )
    const read = Effect.map(Effect.promise(() => redis.get(name)), Number)
    const counter: Counter = {
      claim: (lease) =>
        Effect.map(orRefused(RedisFence.claim(redis, lease, name)), ({ run }) => ({
          read,
          write: (value) =>
            orRefused(Effect.asVoid(run("redis.call('SET', KEYS[1], ARGV[1])", [name], [String(value)])))
        })),
      reset: (seen, to) => orRefused(RedisFence.reset(redis, name, { seen, to })),
      read,
      write: (value) => Effect.asVoid(Effect.promise(() => redis.set(name, value)))
    }
    return counter
  })

const overHttp = (url: string) =>
  Effect.gen(function*() {
    const context = yield* Layer.build(NodeHttpClient.layerUndici)
    const plain = yield* Effect.provideContext(HttpClient.HttpClient, context)
    const reads = <E>(client: HttpClient.HttpClient.With<E>) =>
      Effect.map(Effect.flatMap(client.get(url), (response) => Effect.orDie(response.text)), Number)
    const puts = <E>(client: HttpClient.HttpClient.With<E>, value: number) =>
      Effect.filterOrElse(
        client.execute(HttpClientRequest.bodyText(HttpClientRequest.put(url), String(value))),
        ({ status }) => status === 204,
        ({ status }) => Effect.die(new Error(`the server answered ${status}`))
      )
    const counter: Counter = {
      claim: (lease) =>
        Effect.gen(function*() {
          const client = yield* HttpFence.client(lease, name)
          yield* reads(client)
          return {
            read: Effect.orDie(reads(client)),
            write: (value: number) => orRefused(Effect.asVoid(puts(client, value)))
          }
        }).pipe(Effect.provideContext(context), orRefused),
      reset: () => Effect.die(new Error("that is done on the server")),
      read: Effect.orDie(reads(plain)),
      write: (value) => Effect.orDie(Effect.asVoid(puts(plain, value)))
    }
    return counter
  })

/** Serves a counter in memory behind a fence, and returns its address. */
export const serveCounter = Effect.gen(function*() {
  const context = yield* Layer.build(
    Layer.mergeAll(NodeHttpServer.layer(() => createServer(), { port: 0, host: "127.0.0.1" }), Fence.layerMemory)
  )
  let count = 0
  const app = Effect.gen(function*() {
    const request = yield* HttpServerRequest.HttpServerRequest
    if (request.method === "GET") return HttpServerResponse.text(String(count))
    count = Number(yield* request.text)
    return HttpServerResponse.empty()
  })
  yield* Effect.provideContext(HttpServer.serveEffect(HttpFence.middleware({ required: false })(app)), context)
  const { register, url } = yield* Effect.provideContext(
    Effect.gen(function*() {
      return { register: yield* Fence.Register, url: yield* HttpServer.addressFormattedWith(Effect.succeed) }
    }),
    context
  )
  return { register, url }
})

/** The table of the counter, and of its fence. */
export const makeTables = (open: Open) =>
  Effect.scoped(Effect.gen(function*() {
    const sql = yield* open
    yield* Effect.provideService(SqlFence.migrate(), SqlClient, sql)
    yield* sql`CREATE TABLE counter (n INTEGER NOT NULL)`
    yield* sql`INSERT INTO counter (n) VALUES (0)`
  })).pipe(Effect.orDie)

/** A counter by its kind and address, as a worker gets them in its arguments. */
export const counterOf = (kind: string, location: string): Effect.Effect<Counter, never, Scope.Scope> =>
  kind === "redis"
    ? inRedis(location)
    : kind === "http"
    ? overHttp(location)
    : inDatabase(clientOf(kind, location, 20_000))
