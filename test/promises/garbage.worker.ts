/** Prints how many bytes each finished call moves into V8's old generation, on the URL in its argument. */
import { detached } from "effect-lock/promises"
import { fromUrl } from "effect-lock/promises/fromUrl"
import { getHeapSpaceStatistics } from "node:v8"

const locks = fromUrl(process.argv[2], { defaults: { ttl: "5m", operationTimeout: "1m" } })
const { signal } = new AbortController()
const callers = 100
const rounds = 5

// A result of 80 KB makes a retained call stand out from the 3 KB that unoptimized ioredis code leaves behind.
const zeros = Array.from({ length: 10_000 }, () => 0)
const work = (): Array<number> => zeros.slice()
const call = async (id: number): Promise<void> => void await locks.withLock(`order/${id}`, { signal }, work)

// Collecting between rounds keeps calls that are still running out of the count.
const run = async (): Promise<void> => {
  for (let round = 0; round < rounds; round++) {
    await Promise.all(Array.from({ length: callers }, (_, id) => call(id)))
    gc!({ type: "minor" })
  }
}

const oldBytes = (): number =>
  getHeapSpaceStatistics().find(({ space_name }) => space_name === "old_space")!.space_used_size

// As in a busy service, some call uses the signal at all times, and the long-lived maps are in the old generation.
await locks.withLock("long", { signal }, async () => {
  gc!()
  gc!()
  await detached(run)
  const before = oldBytes()
  await detached(run)
  process.stdout.write(String((oldBytes() - before) / (callers * rounds)))
})
await locks.close()
