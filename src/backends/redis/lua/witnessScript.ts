/**
 * The Lua that reports a write as a witness, and looks for it later. `restartGuard.ts` explains witnesses.
 */
import { type RedisScript, script } from "../connection/client.ts"
import { AcquireReply, counterTtl, Flag } from "./protocol.ts"
import { failOnReplica } from "./replicaCheck.ts"

/** Allows for a replica whose clock is slightly behind its master's, in milliseconds. */
const clockSkew = 1000

/**
 * A Lua expression for when the token counter expires, in the server's milliseconds. It is false without a counter.
 * Each renewal moves that time, so it also reveals a lost renewal, which leaves the token unchanged.
 */
export const counterExpiry: string = `(function()
    local time, ttl = redis.call("TIME"), redis.call("PTTL", fenceKey)
    return ttl > 0 and string.format("%.0f", time[1] * 1000 + time[2] / 1000 + ttl)
  end)()`

/**
 * Lua that ends the script with `reply` if the counter at `key` is older than the witness, unless it may have expired.
 * The witness is the arguments `first` (a token) and `first + 1` (the counter's expiry, or 0 if it is unknown).
 */
const ifWitnessIsLost = (key: string, first: number, reply: string): string => `
if ARGV[${first}] then
  local token, expiresAt = tonumber(ARGV[${first}]), tonumber(ARGV[${first + 1}])
  local time = redis.call("TIME")
  local now = time[1] * 1000 + time[2] / 1000 + ${clockSkew}
  local isOlder = (tonumber(redis.call("GET", ${key})) or 0) < token or now + redis.call("PTTL", ${key}) < expiresAt
  if isOlder and now < (expiresAt > 0 and expiresAt or token / 1000 + ${counterTtl}) then${failOnReplica}
    return ${reply}
  end
end`

/** How many arguments an attempt has before its witness. */
export const argsBeforeWitness = 6

/** The start of every attempt. An attempt that carries a witness writes nothing if the server lacks that witness. */
export const stopIfWitnessIsLost: string = ifWitnessIsLost(
  "KEYS[2]",
  argsBeforeWitness + 1,
  `{${AcquireReply.witnessLost}}`
)

/** Replies whether the server has lost a witness. It declares only the counter, so it works while a slot moves. */
export const isWitnessLost: RedisScript = script(`${ifWitnessIsLost("KEYS[1]", 1, `${Flag.yes}`)}
return ${Flag.no}
`)
