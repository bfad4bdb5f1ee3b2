/** The stores for `table.ts` that need no server: real ones, and doubles behind the real backends. */
import { Effect, FileSystem, Path, PlatformError, Queue, Stream } from "effect"
import * as Etcd from "effect-lock/layers/Etcd"
import * as File from "effect-lock/layers/File"
import * as Gcs from "effect-lock/layers/Gcs"
import * as Kubernetes from "effect-lock/layers/Kubernetes"
import * as Memory from "effect-lock/layers/Memory"
import * as Records from "effect-lock/layers/Records"
import { HttpClient, HttpClientResponse } from "effect/http"
import { MemoryRecords } from "../backends/memoryRecords.ts"
import { Disk, fileSystemOf, missing, type Step } from "../backends/modelDisk.ts"
import { sqliteClient } from "../backends/sqlClients.ts"
import { GcsServer } from "../servers/GcsServer.ts"
import { FakeApi } from "../servers/kubernetesApi.ts"
import { makeClient } from "../servers/kubernetesClient.ts"
import { etcdDouble, type EtcdReply } from "./etcdDouble.ts"
import { distant, sqlStore, type Store, through } from "./store.ts"

const endpoint = "http://127.0.0.1:1"

const overHttp = (client: HttpClient.HttpClient) =>
  Effect.provideService(HttpClient.HttpClient, HttpClient.transformResponse(client, distant))

export const memory: Store = () =>
  Effect.sync(() => Effect.flatMap(Memory.make({ store: Memory.makeStoreUnsafe() }), through(distant)))

export const sqlite = sqlStore(Effect.succeed(sqliteClient(":memory:")))

export const records = ({ hasWatch }: { readonly hasWatch: boolean }): Store => () =>
  Effect.sync(() => {
    const { read, watch, write, ...rest } = new MemoryRecords().store()
    return Records.make({
      ...rest,
      read: (...args) => distant(read(...args)),
      write: (...args) => distant(write(...args)),
      watch: hasWatch ? watch : undefined
    })
  })

export const cloudStorage: Store = () =>
  Effect.sync(() => {
    const server = new GcsServer()
    // The limit of one change per second to an object would hide every other delay.
    server.data.settings.limited = false
    return overHttp(server.client)(Gcs.make({ bucket: "locks", endpoint }))
  })

export const kubernetes: Store = (time) =>
  Effect.sync(() => {
    const { client } = makeClient(new FakeApi({ now: time.wall }))
    return overHttp(client)(Kubernetes.make({ endpoint, kubernetesNamespace: "default" }))
  })

const responseOf = ({ body, follow, status }: EtcdReply) => {
  if (follow === undefined) return new Response(body, { status })
  let cancel = () => {}
  const start = (stream: ReadableStreamDefaultController) => {
    cancel = follow((line) => stream.enqueue(new TextEncoder().encode(`${line}\n`)))
  }
  return new Response(new ReadableStream({ start, cancel: () => cancel() }), { status })
}

export const etcd: Store = (time) =>
  Effect.sync(() => {
    const serve = etcdDouble(time.wall)
    const client = HttpClient.make((request, url) =>
      Effect.sync(() => {
        const body = request.body._tag === "Uint8Array" ? new TextDecoder().decode(request.body.body) : ""
        return HttpClientResponse.fromWeb(request, responseOf(serve(url.pathname, body)))
      })
    )
    return overHttp(client)(Etcd.make({ endpoints: [endpoint] }))
  })

export const files: Store = (time) =>
  Effect.sync(() => {
    const disk = new Disk(1)
    const watchers = new Set<(directory: string) => void>()
    disk.onChange = (directory) => watchers.forEach((watcher) => watcher(directory))
    const step: Step = (_method, _path, run) =>
      Effect.flatMap(
        Effect.sync(run),
        (answer) => PlatformError.isPlatformError(answer) ? Effect.fail(answer) : Effect.succeed(answer)
      )
    const fileSystem = fileSystemOf(disk, step, time.wall, {
      readFileString: (path) =>
        path === "/proc/uptime" ? Effect.sync(() => `${1000 + time.now / 1000} 0`) : Effect.fail(missing),
      readLink: () => Effect.fail(missing),
      watch: (directory, options) =>
        Stream.callback((queue) => {
          const watcher = (path: string) => {
            if (path === directory) Queue.offerUnsafe(queue, { _tag: "Update", path })
          }
          const subscribe = Effect.sync(() => {
            watchers.add(watcher)
            options?.onReady?.()
          })
          return Effect.acquireRelease(subscribe, () => Effect.sync(() => watchers.delete(watcher)))
        })
    })
    return File.make({ directory: "/locks" }).pipe(
      Effect.provideService(FileSystem.FileSystem, fileSystem),
      Effect.provide(Path.layer),
      Effect.flatMap(through(distant))
    )
  })
