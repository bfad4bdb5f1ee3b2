import { assert } from "@effect/vitest"
import { acquire, type Held } from "effect-lock/promises"
import { test } from "./virtualTime.ts"

const bindingMethods: ProxyHandler<Held> = {
  get: (target, name, receiver) => {
    const value = Reflect.get(target, name, receiver)
    return typeof value === "function" ? value.bind(target) : value
  }
}

const assertKeepsFences = (held: Held): void => {
  assert.lengthOf(held.fences!, 1)
  const copy = Object.freeze(Object.defineProperties({}, Object.getOwnPropertyDescriptors(held)))
  for (const wrapper of [copy, Object.create(held), new Proxy(held, {}), new Proxy(held, bindingMethods)]) {
    assert.deepStrictEqual(wrapper.fences, held.fences)
  }
}

test("fences can be read through the wrappers that middleware puts around held", async (locks) => {
  await locks.withLock("a", assertKeepsFences)
  const handle = await acquire(locks, "b")
  assertKeepsFences(handle)
  await handle.release()
})
