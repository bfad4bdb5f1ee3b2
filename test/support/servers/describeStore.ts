import { describe } from "@effect/vitest"
import { chosenStores, presentStores, type Store } from "./stores.ts"

/** Registers a store's tests, if the store is chosen. Without its server they are reported as skipped. */
export const describeStore = (store: Store, tests: () => void): void => {
  if (!chosenStores.includes(store)) return
  describe.skipIf(!presentStores.includes(store))(`${store.backend} on ${store.name}`, tests)
}
