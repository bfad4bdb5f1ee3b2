/**
 * The Lua scripts of one master, one for each step.
 *
 * A lock is a string, `1|owner|try|token|since|state|metadata`: the format's version, the owner id (encoded, so it has
 * no `|`), the number of its try, the fencing token, the time of the grant, `h` (held) or `d` (draining), and the
 * metadata as JSON. A second key has the largest token so far, the last of a grant's block, and outlives the lock. A
 * third marks dead tries that may still arrive.
 *
 * All times are the server's, in the form `seconds.microseconds`. Lua holds numbers as doubles, which are exact below
 * 2^53. They are printed with `%.0f`, because the plain conversion keeps only 14 digits.
 *
 * As in `../redis/scripts.ts`, each script begins with a write that takes no memory, so that it runs on a full master.
 */
import { type RedisScript, script } from "../redis/client.ts"
import { oldestToken, tokensPerGrant } from "./node.ts"

/** For how long a token is remembered after the last grant of its key, in milliseconds: longer than any lease. */
const tokenLife = 48 * 3_600_000

// The scripts define no functions, because the server would create them on each call.
const fields = "^1|([^|]*)|(%d+)|(%d+)|([%d.]+)|(%a)|(.*)$"
const foreign = "redis.error_reply(\"FOREIGN data where a lock should be\")"

/**
 * KEYS: lock, largest token, dead tries. ARGV: `1|owner|try`, token, ttl, metadata, mode (none: propose). Replies with
 * the clock, the verdict, and either a token or the held lock's remaining time and record.
 */
export const take: RedisScript = script(`
local time = redis.call("TIME")
local clock, micros = time[1] .. "." .. time[2], time[1] * 1000000 + time[2]
local token, ttl, mode = tonumber(ARGV[2]), ARGV[3], ARGV[5]
local found, dead = redis.call("GET", KEYS[1]), redis.call("GET", KEYS[3])
if found or dead then
  local owner, try = string.match(ARGV[1], "^1|([^|]*)|(%d+)$")
  try = tonumber(try)
  if dead and tonumber(dead) >= try then return {clock, "Dead"} end
  if found then
    local holder, before, placed, _, state = string.match(found, "${fields}")
    if not holder then return ${foreign} end
    local left = redis.call("PTTL", KEYS[1])
    if holder ~= owner or state ~= "h" then return {clock, "Held", left, found} end
    before = tonumber(before)
    if before > try then return {clock, "Dead"} end
    if before == try and (not mode or token <= tonumber(placed)) then
      if left < tonumber(ttl) then redis.call("PEXPIRE", KEYS[1], ttl) end
      return {clock, "Ok", placed}
    end
    if left > tonumber(ttl) then ttl = string.format("%.0f", left) end
  end
end
local stored = tonumber(redis.call("GET", KEYS[2]) or "0")
local seen = math.max(stored, micros - ${oldestToken})
if mode == "join" then seen = stored - ${tokensPerGrant} end
if token <= seen then return {clock, "TooLow", string.format("%.0f", seen)} end
if token > stored + 1 and token > micros + 60000000 then return {clock, "TooHigh"} end
redis.call("PEXPIRE", KEYS[2], "${tokenLife}")
redis.call("SET", KEYS[1], ARGV[1] .. "|" .. ARGV[2] .. "|" .. clock .. "|h|" .. ARGV[4], "PX", ttl)
redis.call("SET", KEYS[2], string.format("%.0f", token + ${tokensPerGrant - 1}), "PX", "${tokenLife}")
return {clock, "Ok", ARGV[2]}
`)

/** KEYS lock; ARGV owner, token, ttl. */
export const renew: RedisScript = script(`
local found = redis.call("GET", KEYS[1])
if not found then return "Gone" end
local holder, _, token, _, state = string.match(found, "${fields}")
if not holder then return ${foreign} end
if holder ~= ARGV[1] then return "Taken" end
if token ~= ARGV[2] or state ~= "h" then return "Gone" end
if redis.call("PTTL", KEYS[1]) < tonumber(ARGV[3]) then redis.call("PEXPIRE", KEYS[1], ARGV[3]) end
return "Ok"
`)

/**
 * KEYS: lock, and dead tries if a tombstone is wanted. ARGV: owner, last dead try, tombstone ttl; for a cooldown also
 * its owner id and milliseconds. A closed lock is stored as a draining one.
 */
export const release: RedisScript = script(`
local try = tonumber(ARGV[2])
if KEYS[2] then
  redis.call("PEXPIRE", KEYS[2], ARGV[3])
  local dead = redis.call("GET", KEYS[2])
  if not dead or tonumber(dead) < try then redis.call("SET", KEYS[2], ARGV[2], "PX", ARGV[3]) end
end
local found = redis.call("GET", KEYS[1])
if not found then return "NotHeld" end
local holder, placed = string.match(found, "^1|([^|]*)|(%d+)|")
if not holder then return ${foreign} end
if holder == ARGV[4] then return "Released" end
if holder ~= ARGV[1] or tonumber(placed) > try then return "NotHeld" end
if ARGV[4] then
  local grant, metadata = string.match(found, "^1|[^|]*(|%d+|%d+|[%d.]+|)%a(|.*)$")
  if not grant then return ${foreign} end
  redis.call("PEXPIRE", KEYS[1], ARGV[5])
  redis.call("SET", KEYS[1], "1|" .. ARGV[4] .. grant .. "d" .. metadata, "PX", ARGV[5])
else
  redis.call("DEL", KEYS[1])
end
return "Released"
`)

/** KEYS lock. Replies with its remaining time and its record. */
export const inspect: RedisScript = script(`
local found = redis.call("GET", KEYS[1])
if not found then return {} end
return {redis.call("PTTL", KEYS[1]), found}
`)

/** KEYS lock; ARGV owner, "now" or "drain". */
export const breakLock: RedisScript = script(`
local found = redis.call("GET", KEYS[1])
if not found then return "NotFound" end
local holder, try, token, since, _, metadata = string.match(found, "${fields}")
if not holder then return ${foreign} end
if holder ~= ARGV[1] then return "NotFound" end
if ARGV[2] == "now" then
  redis.call("DEL", KEYS[1])
else
  local draining = table.concat({"1", holder, try, token, since, "d", metadata}, "|")
  local left = math.max(redis.call("PTTL", KEYS[1]), 1)
  redis.call("PEXPIRE", KEYS[1], left)
  redis.call("SET", KEYS[1], draining, "PX", left)
end
return "Found"
`)
