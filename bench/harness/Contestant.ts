/** The interface through which the benchmark drives effect-lock, its peers and the floors. */

export interface Steps {
  /** Called before each acquisition; `false` ends the loop. The harness reads the time here and in `held`. */
  readonly more: () => boolean | Promise<boolean>
  /** Runs while the lock is held. The release is sent when it ends. */
  readonly held: () => void | Promise<void>
}

/** One connection to the server, as one process has it. */
export interface Session {
  /** One caller that acquires, does its step and releases, again and again, waiting as long as it takes. */
  readonly loop: (key: string, steps: Steps) => Promise<void>
  readonly close: () => Promise<void>
}

/** Where the server is. Each suite knows which of these fields it sets. */
export interface Location {
  readonly url?: string
  readonly urls?: ReadonlyArray<string>
  readonly port?: number
  readonly directory?: string
  /** The same servers without the relay, where there is one. */
  readonly direct?: Location
  /** How many permits a semaphore has there, if not `limit`. */
  readonly permits?: number
  /** The size of a pool of connections, if not 3. */
  readonly pool?: number
  /** How many keys each call locks, if not one. */
  readonly keysPerCall?: number
}

/** The keys that one call of the caller with this key locks. */
export const keysOfCall = ({ keysPerCall }: Location, key: string): Array<string> =>
  keysPerCall === undefined ? [key] : Array.from({ length: keysPerCall }, (_, index) => `${key}-${index}`)

/** How many permits a semaphore has. */
export const limit = 5

export type Role = "effect-lock" | "peer" | "floor"

/**
 * The callers that want a lock: one in a loop; a hundred with a key each; callers of one process, of several
 * processes, or a thousand in fifty processes.
 */
export type Shape = "alone" | "keys" | "one process" | "processes" | "many processes"

export interface Contestant {
  readonly name: string
  readonly role: Role
  /** Its npm package, for the version. */
  readonly package?: string
  /** The Redis commands that its client sends, other than scripts and subscriptions. Commands in scripts don't count. */
  readonly sends?: ReadonlyArray<string>
  /** The shapes in which it is measured. By default, all. */
  readonly shapes?: ReadonlyArray<Shape>
  /** Drivers are imported here, so that a missing one does not stop other contestants. */
  readonly open: (location: Location) => Promise<Session>
}

/** How a contestant is named across processes. */
export interface Reference {
  /** Relative to `bench/`; exports `contestants`. */
  readonly module: string
  readonly name: string
}

/** The loop of a contestant whose locks are promises. */
export const looping =
  (acquire: (key: string) => Promise<() => PromiseLike<unknown>>): Session["loop"] => async (key, steps) => {
    for (;;) {
      const more = steps.more()
      if (!(typeof more === "boolean" ? more : await more)) return
      const release = await acquire(key)
      const work = steps.held()
      if (work !== undefined) await work
      await release()
    }
  }

/** The loop of a contestant that can't wait: it asks again after `milliseconds` ± 50 %. */
export const polling =
  (milliseconds: number, tryAcquire: (key: string) => Promise<(() => PromiseLike<unknown>) | undefined>) =>
  async (key: string): Promise<() => PromiseLike<unknown>> => {
    for (;;) {
      const release = await tryAcquire(key)
      if (release !== undefined) return release
      await pause(milliseconds * (0.5 + Math.random()))
    }
  }

export const pause = (milliseconds: number): Promise<void> =>
  new Promise((resolve) => void setTimeout(resolve, milliseconds))

export const resolveContestant = async ({ module, name }: Reference): Promise<Contestant> => {
  const { contestants }: { contestants: ReadonlyArray<Contestant> } = await import(
    new URL(`../${module}`, import.meta.url).href
  )
  const found = contestants.find((contestant) => contestant.name === name)
  if (found === undefined) throw new Error(`${module} has no contestant ${name}`)
  return found
}
