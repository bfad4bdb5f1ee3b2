/**
 * Keeps the dispatcher of the application's older undici, and with it its proxy, while a driver loads undici 8.
 *
 * Undici shares its global dispatcher through two properties of `globalThis`. Undici 6 sets only the legacy one. When
 * undici 8 loads, it finds the current one empty, and overwrites both with a default agent.
 *
 * Filling the current property beforehand would prevent that. But only undici 8 can make a dispatcher for it, and a
 * placeholder would break an application that uses undici meanwhile. So the overwrite is undone in the next microtask.
 *
 * This file can go when applications no longer use undici 6.
 */

/** Wraps the import of a package that may load undici 8. */
export const keepingFetchDispatcher = <Module>(importModule: () => Promise<Module>) => async (): Promise<Module> => {
  if (currentDispatcher() !== undefined) return await importModule()
  pendingImports++
  Reflect.defineProperty(globalThis, currentKey, { configurable: true, get: beforeOverwrite, set: assignCurrent })
  try {
    return await importModule()
  } finally {
    const isWatched = Object.getOwnPropertyDescriptor(globalThis, currentKey)?.get === beforeOverwrite
    if (--pendingImports === 0 && isWatched) Reflect.deleteProperty(globalThis, currentKey)
  }
}

// -----------------------------------------------------------------------------
// internal
// -----------------------------------------------------------------------------

const legacyKey = Symbol.for("undici.globalDispatcher.1")
const currentKey = Symbol.for("undici.globalDispatcher.2")

let pendingImports = 0

/** Reads the current property without calling its getter. */
const currentDispatcher = (): unknown => Object.getOwnPropertyDescriptor(globalThis, currentKey)?.value

const assignCurrent = (value: unknown): void =>
  void Reflect.defineProperty(globalThis, currentKey, { value, writable: true })

/** Undici calls this getter just before it overwrites, so a dispatcher that was set during the import is saved too. */
const beforeOverwrite = (): undefined => {
  const saved: unknown = Reflect.get(globalThis, legacyKey)
  if (saved === undefined) return
  // Fake timers can replace `queueMicrotask`, but not a promise.
  void Promise.resolve().then(() => hasDefaultDispatchers() && Reflect.set(globalThis, legacyKey, saved))
}

/**
 * The application may have loaded undici 8 itself, and set a dispatcher in the same synchronous step. Minifiers change
 * class names, so this looks at members: of the agents, only the plain `Agent` has `stats`, and the legacy wrapper
 * around it lacks their `destroyed`. A plain `Agent` that is set in that very step is mistaken for the default.
 */
const hasDefaultDispatchers = (): boolean =>
  "stats" in Object(currentDispatcher()) && !("destroyed" in Object(Reflect.get(globalThis, legacyKey)))
