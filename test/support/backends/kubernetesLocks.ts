/** Kubernetes locks on the API server's double and the test clock, and helpers that change the objects directly. */
import { assert } from "@effect/vitest"
import { Duration, Effect, Option, type Scope } from "effect"
import type { LockBackend, LockBackendError } from "effect-lock"
import { HttpClient } from "effect/http"
import { createHash } from "node:crypto"
import { beforeAll, vi } from "vitest"
import * as Kubernetes from "../../../src/layers/Kubernetes.ts"
import type { Acquired, Held } from "../../../src/LockBackend.ts"
import { type ApiOptions, FakeApi } from "../servers/kubernetesApi.ts"
import { type FakeClient, makeClient } from "../servers/kubernetesClient.ts"

export type Service = LockBackend["Service"]

export const endpoint = "http://127.0.0.1:8001"
export const ttl = Duration.seconds(10)
export const budget = Duration.seconds(3)

export interface Process extends FakeClient {
  readonly backend: Service
  /** The methods of the requests since the last call. */
  readonly methods: () => ReadonlyArray<string>
}

/**
 * Hashes the names of Leases synchronously in this test file. Node's `digest` runs on another thread, and a test that
 * keeps advancing the clock would use up a caller's budget meanwhile.
 */
export const hashOnThisThread = (): void =>
  beforeAll(() => {
    const spy = vi.spyOn(crypto.subtle, "digest").mockImplementation(async (_, data) =>
      new Uint8Array(createHash("sha256").update(data as Uint8Array).digest()).buffer
    )
    return () => spy.mockRestore()
  })

export const fakeApi = (options?: ApiOptions): Effect.Effect<FakeApi> =>
  Effect.clockWith((clock) =>
    Effect.sync(() => new FakeApi({ now: () => clock.currentTimeMillisUnsafe(), ...options }))
  )

export const processOn = (
  api: FakeApi,
  options?: Partial<Kubernetes.Options>
): Effect.Effect<Process, LockBackendError, Scope.Scope> =>
  Effect.suspend(() => {
    const fake = makeClient(api)
    return Effect.map(
      Effect.provideService(
        Kubernetes.make({ endpoint, kubernetesNamespace: "default", ...options }),
        HttpClient.HttpClient,
        fake.client
      ),
      (backend) => Object.assign(fake, { backend, methods: () => fake.sent.splice(0).map(({ method }) => method) })
    )
  })

export const twoProcesses = Effect.gen(function*() {
  const api = yield* fakeApi()
  return { api, one: yield* processOn(api), two: yield* processOn(api) }
})

export const tryAcquire = (
  { backend }: { readonly backend: Service },
  ownerId: string,
  overrides: {
    key?: string
    ttl?: Duration.Duration
    willWait?: boolean
    metadata?: Record<string, string>
    budget?: Duration.Duration
  } = {}
) => backend.tryAcquire({ key: "k", ownerId, ttl, metadata: {}, willWait: false, budget, ...overrides })

export const grant = (
  process: { readonly backend: Service },
  ownerId: string,
  overrides: Parameters<typeof tryAcquire>[2] = {}
) => Effect.map(tryAcquire(process, ownerId, overrides), granted)

export const granted = (reply: Acquired | Held): Acquired => {
  assert(reply._tag === "Acquired", `held by ${reply._tag === "Held" ? reply.holders[0]?.ownerId : ""}`)
  return reply
}

export const refused = (
  process: { readonly backend: Service },
  ownerId: string,
  overrides: Parameters<typeof tryAcquire>[2] = {}
) =>
  Effect.map(tryAcquire(process, ownerId, overrides), (reply): Held => {
    assert(reply._tag === "Held", "it was acquired")
    return reply
  })

export const renew = ({ backend }: { readonly backend: Service }, ownerId: string, handle: string) =>
  Effect.map(
    backend.renew({ key: "k", ownerId, ttl, handle, budget }),
    (reply) => reply._tag === "Lost" ? `Lost ${reply.reason}` : reply._tag
  )

export const release = (
  { backend }: { readonly backend: Service },
  ownerId: string,
  handle?: string,
  unanswered = handle === undefined,
  closedFor?: Duration.Duration
) => backend.release({ key: "k", ownerId, handle: Option.fromNullishOr(handle), unanswered, closedFor, budget })

export const breakLock = ({ backend }: { readonly backend: Service }, ownerId: string, now: boolean) =>
  backend.break!({ key: "k", ownerId, now, budget })

export const inspect = ({ backend }: { readonly backend: Service }, key = "k") => backend.inspect({ key, budget })

const longLimits = { budget: Duration.minutes(2), ttl: Duration.minutes(10) }

/** The shorthands have a budget of seconds, for the test clock. This gives their calls minutes. */
export const patiently = (backend: Service): Service => ({
  ...backend,
  tryAcquire: (request) => backend.tryAcquire({ ...request, ...longLimits }),
  renew: (request) => backend.renew({ ...request, ...longLimits }),
  release: (request) => backend.release({ ...request, ...longLimits }),
  inspect: (request) => backend.inspect({ ...request, ...longLimits }),
  break: (request) => backend.break!({ ...request, ...longLimits })
})

export const tokenOf = (reply: Acquired): bigint => Option.getOrThrow(reply.fencingToken)

// oxlint-disable-next-line typescript/no-explicit-any -- as the server has it
type Json = any

/** The observations that are kept for the next process. */
export const observations = (api: FakeApi): ReadonlyArray<Json> =>
  api.leases.filter(({ metadata: { name } }) => name.endsWith(".seen"))

/** The one lock of a server that has one. */
export const only = (api: FakeApi): Json => {
  const locks = api.leases.filter(({ metadata: { name } }) => !name.endsWith(".seen"))
  assert.lengthOf(locks, 1)
  return locks[0]
}

const json = { "content-type": "application/json" }

/** Changes the one lock directly, as kubectl would. */
export const edit = (api: FakeApi, change: (lease: Json) => void): void => {
  const lease = only(api)
  change(lease)
  put(api, lease)
}

/** Writes an object over itself. */
export const put = (api: FakeApi, lease: Json): void => {
  const reply = api.handle({
    method: "PUT",
    path: `/apis/coordination.k8s.io/v1/namespaces/default/leases/${lease.metadata.name}`,
    query: new URLSearchParams(),
    headers: json,
    body: JSON.stringify(lease)
  })
  assert.strictEqual(reply.status, 200, reply.body)
}

/** Deletes the one object. */
export const remove = (api: FakeApi): void => {
  const reply = api.handle({
    method: "DELETE",
    path: `/apis/coordination.k8s.io/v1/namespaces/default/leases/${only(api).metadata.name}`,
    query: new URLSearchParams(),
    headers: json,
    body: ""
  })
  assert.strictEqual(reply.status, 200, reply.body)
}
