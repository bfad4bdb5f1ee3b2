/** Another library that competes with the workers for their locks' foreign keys, for a testbed with `alsoLock`. */
import { Effect, Schedule, type Scope } from "effect"
import { visitor } from "../../support/backends/redisLocks.ts"
import { namespace } from "./workerBackend.ts"

/** The workers' value of the option. */
export const alsoLock = "mutex:*"

// Tries each lock that the workers have used, and keeps it for 50 ms. In the same atomic step it looks for a worker that
// holds that lock or a part of it. Replies with the number of locks taken, and the records of such workers.
const takeEachLock = `
local taken, overlaps = 0, {}
for _, counter in ipairs(redis.call("KEYS", "lock:${namespace}:{*}:f")) do
  local record, key = string.match(counter, "^(.*{(.*)}):f$")
  if redis.call("SET", "mutex:" .. key, "another library", "NX", "PX", 50) then
    taken = taken + 1
    for _, name in ipairs(redis.call("KEYS", record .. "*")) do
      local value = redis.pcall("GET", name)
      if type(value) == "string" and string.find(value, "^1|[^|]*|%d+|%d+|[hd]|") then
        overlaps[#overlaps + 1] = name .. " " .. value
      end
    end
  end
end
return {taken, overlaps}`

/** Competes until the scope closes. The returned effect describes what has gone wrong so far. */
export const compete = (port: number): Effect.Effect<Effect.Effect<ReadonlyArray<string>>, never, Scope.Scope> =>
  Effect.gen(function*() {
    const { driver } = yield* visitor(port)
    const complaints: Array<string> = []
    let turns = 0
    const attempt = Effect.map(Effect.tryPromise(() => driver.eval(takeEachLock, 0)), (reply) => {
      const [taken, overlaps] = reply as [number, ReadonlyArray<string>]
      turns += taken
      complaints.push(...overlaps.map((record) => `another library got a lock that is held: ${record}`))
    })
    // An attempt may fail, because the server is restarted.
    yield* Effect.forkScoped(Effect.repeat(Effect.ignore(attempt), Schedule.spaced("120 millis")))
    return Effect.sync(() => turns === 0 ? ["another library never got a lock"] : complaints.slice(0, 10))
  })
