/** A crashed holder, and new processes that each try its lock once. */
import { Effect } from "effect"
import { TestClock } from "effect/testing"
import type * as Kubernetes from "../../../src/layers/Kubernetes.ts"
import { fakeApi, processOn } from "../../support/backends/kubernetesLocks.ts"
import { tokenOf } from "../../support/backends/operations.ts"
import type { FakeApi } from "../../support/servers/kubernetesApi.ts"
import type { FakeClient } from "../../support/servers/kubernetesClient.ts"

interface ProcessOptions extends Partial<Kubernetes.Options> {
  readonly ahead?: number
  readonly fault?: FakeClient["fault"]
}

export const fresh = (api: FakeApi, { ahead = 0, fault = () => undefined, ...options }: ProcessOptions = {}) =>
  Effect.map(processOn(api, options), (process) => Object.assign(process, { ahead, fault }))

let attempts = 0

/** Whether a fresh process gets the lock. */
export const tryOnce = (api: FakeApi, processOptions?: ProcessOptions) =>
  Effect.gen(function*() {
    const reply = yield* (yield* fresh(api, processOptions)).tryAcquire(`look-${attempts++}`)
    return reply._tag
  })

/** A holder that has died; its ttl is 10 s. */
export const crashed = Effect.gen(function*() {
  yield* TestClock.setTime(1_800_000_000_000)
  const api = yield* fakeApi()
  const token = tokenOf(yield* (yield* processOn(api)).acquire("dead"))
  yield* TestClock.adjust("5 seconds")
  return { api, token }
})
