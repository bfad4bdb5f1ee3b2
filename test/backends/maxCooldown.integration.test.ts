/** The end of the longest cooldown, which no law can wait for. It is tested on backends whose time a test can move. */
import { NodeServices } from "@effect/platform-node"
import { assert, describe, it } from "@effect/vitest"
import { Clock, Duration, Effect, FileSystem, Option, type Scope } from "effect"
import * as File from "effect-lock/layers/File"
import * as Gcs from "effect-lock/layers/Gcs"
import * as Kubernetes from "effect-lock/layers/Kubernetes"
import * as Memory from "effect-lock/layers/Memory"
import * as Records from "effect-lock/layers/Records"
import { HttpClient } from "effect/http"
import { TestClock } from "effect/testing"
import { MemoryRecords } from "../support/backends/memoryRecords.ts"
import { holderOf, operationsWith, tokenOf } from "../support/backends/operations.ts"
import type { Service } from "../support/everyBackend.ts"
import { GcsServer } from "../support/servers/GcsServer.ts"
import { FakeApi } from "../support/servers/kubernetesApi.ts"
import { makeClient } from "../support/servers/kubernetesClient.ts"

interface Server {
  readonly open: Effect.Effect<Service, unknown, Scope.Scope>
  readonly prune?: Effect.Effect<number, unknown>
}

const endpoint = "http://127.0.0.1:1"
const expiry = "serverDate"
const operations = operationsWith({ ttl: "5 minutes", budget: "1 minute" })

const staysClosed = Effect.fnUntraced(
  function*({ open, prune }: Server, pass: (time: Duration.Duration) => Effect.Effect<void, unknown>) {
    const staying = operations(yield* open)
    const grant = yield* staying.acquire("a")
    assert.strictEqual(yield* staying.release("a", grant.handle, { closedFor: "29 days" }), "Released")
    for (const hours of [25, 25, 26 * 24, 21]) {
      yield* pass(Duration.hours(hours))
      assert.strictEqual(yield* prune ?? Effect.succeed(0), 0)
      for (const locks of [staying, operations(yield* open)]) {
        assert.strictEqual(holderOf(yield* locks.tryAcquire("b")), "closed:a")
      }
    }
    yield* pass(Duration.hours(2))
    assert.isTrue(tokenOf(yield* operations(yield* open).tryAcquire("c")) > tokenOf(grant))
  }
)

describe("a cooldown of 29 days", () => {
  const servers: Record<string, (clock: Clock.Clock) => Server> = {
    memory: () => {
      const store = Memory.makeStoreUnsafe()
      return { open: Memory.make({ store }) }
    },
    records: () => {
      const store = new MemoryRecords().store()
      return { open: Records.make(store), prune: Records.prune(store, { olderThan: "1 day" }) }
    },
    gcs: () => {
      const { client } = new GcsServer()
      return {
        open: Effect.provideService(Gcs.make({ bucket: "locks", endpoint, expiry }), HttpClient.HttpClient, client)
      }
    },
    kubernetes: (clock) => {
      const { client } = makeClient(new FakeApi({ now: () => clock.currentTimeMillisUnsafe() }))
      const made = Kubernetes.make({ endpoint, kubernetesNamespace: "default", expiry })
      return { open: Effect.provideService(made, HttpClient.HttpClient, client) }
    }
  }
  for (const [name, server] of Object.entries(servers)) {
    it.effect(`the ${name} layer keeps the lock closed for 29 days, and then grants it`, () =>
      Clock.clockWith((clock) => staysClosed(server(clock), TestClock.adjust)))
  }

  it.live("the file layer keeps the lock closed for 29 days, and then grants it", () =>
    Effect.gen(function*() {
      const fs = yield* FileSystem.FileSystem
      const directory = yield* fs.makeTempDirectoryScoped()
      const lock = `${directory}/n-/l-k`
      // The lock's files get older instead. A released record has the time 0.
      const pass = Effect.fnUntraced(function*(time: Duration.Duration) {
        for (const name of ["", ...(yield* fs.readDirectory(lock))]) {
          const found = Option.flatMap(yield* Effect.option(fs.stat(`${lock}/${name}`)), ({ mtime }) => mtime)
          const then = new Date(Number(Option.getOrElse(found, () => 0)) - Duration.toMillis(time))
          if (Number(then) > 0) yield* fs.utimes(`${lock}/${name}`, then, then)
        }
      })
      const open = Effect.provide(File.make({ directory }), NodeServices.layer)
      const prune = Effect.provide(File.prune({ directory, olderThan: "10 minutes" }), NodeServices.layer)
      yield* staysClosed({ open, prune }, pass)
    }).pipe(Effect.provide(NodeServices.layer)))
})
