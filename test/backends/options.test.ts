/**
 * Options as plain JavaScript may pass them. One of the wrong type fails with Misconfigured when the layer is built.
 * Etcd, Memcached, Redis and Redlock test that in their own folders. An unknown option has no effect, so that one object
 * can serve several layers.
 */
import { NodeServices } from "@effect/platform-node"
import { assert, describe, it } from "@effect/vitest"
import { Effect, Layer, Result, type Scope } from "effect"
import { LockBackend } from "effect-lock"
import * as Etcd from "effect-lock/layers/Etcd"
import * as File from "effect-lock/layers/File"
import * as Gcs from "effect-lock/layers/Gcs"
import * as Kubernetes from "effect-lock/layers/Kubernetes"
import * as Memcached from "effect-lock/layers/Memcached"
import * as Memory from "effect-lock/layers/Memory"
import * as Redis from "effect-lock/layers/Redis"
import * as Redlock from "effect-lock/layers/Redlock"
import { FetchHttpClient, type HttpClient } from "effect/http"
import { mkdtempSync, rmSync } from "node:fs"
import { tmpdir } from "node:os"
import * as path from "node:path"
import { logged } from "../support/logged.ts"
import { wrongTypesAccepted } from "../support/wrongOptionTypes.ts"

const folder = Effect.acquireRelease(
  Effect.sync(() => mkdtempSync(path.join(tmpdir(), "effect-lock-options-"))),
  (folder) => Effect.sync(() => rmSync(folder, { recursive: true, force: true }))
)

// A bigint is a duration in nanoseconds.
const takes = { maxSkew: ["bigint"] } as const

describe("an option of the wrong type", () => {
  it.live("the memory layer fails with Misconfigured at its first use, because building it can't fail", () =>
    Effect.gen(function*() {
      const first = (options: Memory.Options) =>
        Effect.flatMap(
          Layer.build(Memory.layer(options)),
          (context) =>
            Effect.flatMap(LockBackend, (backend) => backend.inspect({ key: "k", budget: backend.capabilities.minTtl }))
              .pipe(Effect.provideContext(context))
        )
      assert.deepStrictEqual(yield* wrongTypesAccepted({}, first, ["namespace", "defaults", "store"]), [])
    }))

  it.live("the file layer fails with Misconfigured", () =>
    Effect.gen(function*() {
      const names = ["directory", "namespace", "durable", "blocking", "connections", "defaults"]
      const right = { directory: path.join(yield* folder, "locks") }
      const mayBe = { directory: ["string"], durable: ["boolean"], blocking: ["boolean"] } as const
      assert.deepStrictEqual(yield* wrongTypesAccepted(right, File.make, names, mayBe), [])
    }).pipe(Effect.provide(NodeServices.layer)))

  it.live("the Cloud Storage layer fails with Misconfigured", () =>
    Effect.gen(function*() {
      const right = { bucket: "locks", endpoint: "http://127.0.0.1:1" }
      const names = [
        "bucket",
        "objectPrefix",
        "namespace",
        "storage",
        "endpoint",
        "userProject",
        "onRelease",
        "expiry",
        "maxSkew",
        "connections",
        "defaults"
      ]
      assert.deepStrictEqual(
        yield* wrongTypesAccepted<Gcs.Options, HttpClient.HttpClient>(right, Gcs.make, names, takes),
        []
      )
    }).pipe(Effect.provide(FetchHttpClient.layer)))

  it.live("the Kubernetes layer fails with Misconfigured", () =>
    Effect.gen(function*() {
      const right = { endpoint: "https://127.0.0.1:1", kubernetesNamespace: "default" }
      const names = [
        "endpoint",
        "kubernetesNamespace",
        "token",
        "namespace",
        "expiry",
        "maxSkew",
        "connections",
        "defaults"
      ]
      assert.deepStrictEqual(
        yield* wrongTypesAccepted<Kubernetes.Options, HttpClient.HttpClient>(right, Kubernetes.make, names, takes),
        []
      )
    }).pipe(Effect.provide(FetchHttpClient.layer)))
})

describe("an unknown option", () => {
  type Make = (options: never) => Effect.Effect<LockBackend["Service"], unknown, Scope.Scope | HttpClient.HttpClient>
  const cluster = { endpoint: "https://127.0.0.1:1", kubernetesNamespace: "default" }
  const endpoints = ["http://127.0.0.1:1"]
  const layers: ReadonlyArray<readonly [name: string, make: Make, right: object, allowed: string]> = [
    ["memory", Memory.make, {}, "namespace, defaults, store"],
    [
      "redis",
      Redis.make,
      { url: "redis://127.0.0.1:1" },
      "url, options, client, namespace, acceptEviction, restartGuard, alsoLock, connections, defaults"
    ],
    [
      "redlock",
      Redlock.make,
      { nodes: ["redis://127.0.0.1:1", "redis://127.0.0.1:2", "redis://127.0.0.1:3"] },
      "nodes, namespace, maxTtl, restartGuard, acceptEviction, perNodeTimeout, drift, connections, defaults"
    ],
    ["etcd", Etcd.make, { endpoints }, "endpoints, auth, namespace, connections, defaults"],
    [
      "memcached",
      Memcached.make,
      { host: "127.0.0.1" },
      "url, host, port, path, auth, tls, acceptEviction, namespace, connections, defaults"
    ],
    [
      "gcs",
      Gcs.make,
      { bucket: "locks", endpoint: "http://127.0.0.1:1" },
      "bucket, objectPrefix, namespace, storage, endpoint, userProject, onRelease, expiry, maxSkew, connections, defaults"
    ],
    [
      "kubernetes",
      Kubernetes.make,
      cluster,
      "endpoint, kubernetesNamespace, token, namespace, expiry, maxSkew, connections, defaults"
    ]
  ]
  for (const [name, make, right, allowed] of layers) {
    it.live(`the ${name} layer ignores an unknown option, and logs one warning`, () =>
      Effect.gen(function*() {
        const options = { ...right, namespace: "app", namspace: "b", colour: "s3cret", defaults: { [`${name}Ttl`]: 5 } }
        const made = make(options as never)
        const { lines, result } = yield* logged(Effect.scoped(Effect.andThen(made, made)))
        assert.isTrue(Result.isSuccess(result), String(result))
        assert.deepStrictEqual(lines.slice(0, 2), [
          `"namspace" is an unknown option of the ${name} layer and has no effect; did you mean "namespace"?`,
          `"colour" is an unknown option of the ${name} layer and has no effect; allowed: ${allowed}`
        ])
        assert.match(lines[2] ?? "", new RegExp(`^"${name}Ttl" is an unknown option of the defaults`))
        assert.lengthOf(lines, 3)
      }).pipe(Effect.provide(FetchHttpClient.layer)))
  }

  it.live("the file layer ignores an unknown option, and logs a warning", () =>
    Effect.gen(function*() {
      const options = { directory: path.join(yield* folder, "locks"), directroy: "s3cret" }
      const { lines, result } = yield* logged(Effect.scoped(File.make(options)))
      assert.isTrue(Result.isSuccess(result), String(result))
      assert.deepStrictEqual(lines, [
        "\"directroy\" is an unknown option of the file layer and has no effect; did you mean \"directory\"?"
      ])
    }).pipe(Effect.provide(NodeServices.layer)))
})
