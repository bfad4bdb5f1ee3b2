/** A free lock reaches its waiter, on each backend that needs no server. `test/stress/load/idle` has the others. */
import { assert, it } from "@effect/vitest"
import { Effect, FileSystem, Path, PlatformError, Queue, Stream } from "effect"
import * as Etcd from "effect-lock/layers/Etcd"
import * as File from "effect-lock/layers/File"
import * as Gcs from "effect-lock/layers/Gcs"
import * as Kubernetes from "effect-lock/layers/Kubernetes"
import * as Memory from "effect-lock/layers/Memory"
import * as Records from "effect-lock/layers/Records"
import { HttpClient, HttpClientResponse } from "effect/http"
import { MemoryRecords } from "../support/backends/memoryRecords.ts"
import { Disk, fileSystemOf, missing, type Step } from "../support/backends/modelDisk.ts"
import { sqliteClient } from "../support/backends/sqlClients.ts"
import { etcdDouble, type EtcdReply } from "../support/idleLock/etcdDouble.ts"
import { contend } from "../support/idleLock/load.ts"
import { distant, sqlStore, type Store, through } from "../support/idleLock/store.ts"
import { describeIdleLock } from "../support/idleLock/table.ts"
import { VirtualTime } from "../support/idleLock/virtualTime.ts"
import { GcsServer } from "../support/servers/GcsServer.ts"
import { FakeApi } from "../support/servers/kubernetesApi.ts"
import { makeClient } from "../support/servers/kubernetesClient.ts"

const endpoint = "http://127.0.0.1:1"

const overHttp = (client: HttpClient.HttpClient) =>
  Effect.provideService(HttpClient.HttpClient, HttpClient.transformResponse(client, distant))

const memory: Store = () =>
  Effect.sync(() => Effect.flatMap(Memory.make({ store: Memory.makeStoreUnsafe() }), through(distant)))

const sqlite = sqlStore(Effect.succeed(sqliteClient(":memory:")))

const records = ({ hasWatch }: { readonly hasWatch: boolean }): Store => () =>
  Effect.sync(() => {
    const { read, watch, write, ...rest } = new MemoryRecords().store()
    return Records.make({
      ...rest,
      read: (...args) => distant(read(...args)),
      write: (...args) => distant(write(...args)),
      watch: hasWatch ? watch : undefined
    })
  })

const cloudStorage: Store = () =>
  Effect.sync(() => {
    const server = new GcsServer()
    // The limit of one change per second to an object would hide every other delay.
    server.data.settings.limited = false
    return overHttp(server.client)(Gcs.make({ bucket: "locks", endpoint }))
  })

const kubernetes: Store = (time) =>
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

const etcd: Store = (time) =>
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

const files: Store = (time) =>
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

describeIdleLock("memory", memory)
describeIdleLock("SQLite", sqlite)
describeIdleLock("a conditional-write store", records({ hasWatch: false }))
describeIdleLock("a conditional-write store with a watch", records({ hasWatch: true }))
describeIdleLock("Cloud Storage", cloudStorage)
describeIdleLock("Kubernetes", kubernetes)
describeIdleLock("etcd", etcd)
describeIdleLock("files", files)

it.live("persistent waiters on SQL get over a quarter of the turns beside as many ordinary waiters", () =>
  Effect.gen(function*() {
    const time = new VirtualTime()
    const contenders = Array.from({ length: 8 }, (_, n) => ({ hold: 10, pause: 20, isPersistent: n < 4 }))
    const load = contend(time, yield* sqlite(time), { contenders, key: "k", millis: 15_000 })
    const { turns } = yield* time.run("persistent", load)
    const sum = (counts: ReadonlyArray<number>) => counts.reduce((all, each) => all + each)
    assert.isAtLeast(sum(turns.slice(0, 4)) / sum(turns), 0.27)
  }))
