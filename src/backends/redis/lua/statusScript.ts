/**
 * The script that reads a lock's holders and waiters. Expired holders and dead waiters may still be stored: the script
 * omits them from its reply, but deletes nothing. `partScripts.ts` and `queueExpiry.ts` describe the stored formats.
 */
import { maxInspected } from "../../../internal/common/contract/parts.ts"
import { maxListedWaiters } from "../../../Status.ts"
import { type RedisScript, scriptWithUndeclaredKeys } from "../connection/client.ts"
import { subscriberCount } from "./lockScripts.ts"
import { QueueEntryState, State } from "./protocol.ts"
import { confirmationPattern, heartbeatSuffix, maxUnconfirmedMillis } from "./queueExpiry.ts"

/** The most queue entries, and the most expired holders, that the script reads. It blocks Redis while it runs. */
export const maxVisited = 10_000

const pageSize = 500

/**
 * Reads a lock's status. The argument `channels` is the prefix of the wake-up channels, or empty to skip the queue.
 * `caller` is an owner id to list even if it is behind the first `maxListedWaiters`, or empty.
 *
 * The script declares the queue's key, which never exists on a Cluster. So Redis refuses the script while the lock's
 * slot moves to another node, when the script could miss some of the keys.
 *
 * Replies `{holders, sums, queue, reservation}`:
 *
 * - `holders`: `{record, PTTL, record, PTTL, …}`, for at most `maxInspected` holders.
 * - `sums`: the unexpired permits under each limit, such as "3 of 5, 1 of 10". False if `holders` has room for more,
 *   or if there are too many expired holders to count.
 * - `queue`: `{now, count, member, arrival, member, arrival, …}`, with times in microseconds. `count` is -1 if the
 *   queue is too long. False if the user may not read the queue.
 * - `reservation`: the stored text that reserves the lock for a waiter outside the queue, or false.
 */
export const status: RedisScript = scriptWithUndeclaredKeys(`
local recordKey, queueKey, reservationKey = KEYS[1], KEYS[2], KEYS[3]
local channels, caller = ARGV[1], ARGV[2]
local function micros()
  local time = redis.call("TIME")
  return time[1] * 1000000 + time[2]
end
-- Calls \`visit\` with each member and its score until it returns true. Returns false if the set is too large.
local function walk(setKey, visit)
  for from = 0, ${maxVisited - 1}, ${pageSize} do
    local page = redis.call("ZRANGE", setKey, from, from + ${pageSize - 1}, "WITHSCORES")
    for index = 1, #page, 2 do
      if visit(page[index], tonumber(page[index + 1])) then return true end
    end
    if #page < ${2 * pageSize} then return true end
  end
  return not redis.call("ZRANGE", setKey, ${maxVisited}, ${maxVisited})[1]
end
local record = redis.call("GET", recordKey)
local holders, sums = {record, redis.call("PTTL", recordKey)}, false
local since, summary = string.match(record or "", "^1|[^|]*|%d+|(%d+)|${State.shared}|(.*)$")
local setKey = since and recordKey .. ":s:" .. since
local members = setKey and redis.call("ZRANGE", setKey, "-${maxInspected}", "-1") or {}
if members[1] then
  holders = {}
  for index, member in ipairs(members) do
    local key = setKey .. ":" .. (string.match(member, "^%d+|%d+|(.*)$") or "")
    holders[2 * index - 1], holders[2 * index] = redis.call("GET", key), redis.call("PTTL", key)
  end
end
if #members == ${maxInspected} then
  local now, expiredByLimit, liveSums = math.floor(micros() / 1000), {}, {}
  local isCounted = walk(setKey, function(member, expiresAt)
    if expiresAt >= now then return true end
    local permits, limit = string.match(member, "^(%d+)|(%d+)|")
    if limit then expiredByLimit[limit] = (expiredByLimit[limit] or 0) + permits end
  end)
  for permits, limit in string.gmatch(summary, "(%d+) of (%d+)") do
    local livePermits = permits - (expiredByLimit[limit] or 0)
    if livePermits > 0 then liveSums[#liveSums + 1] = string.format("%d of %s", livePermits, limit) end
  end
  sums = isCounted and table.concat(liveSums, ", ")
end
local function hasEntryExpired(owner, arrival, now)
  local state, updatedAt = string.match(redis.call("GET", queueKey .. ":" .. owner) or "", "${confirmationPattern}")
  if not state or (tonumber(updatedAt) < arrival and arrival <= now) then state, updatedAt = nil, arrival end
  local maxSilence = state == "${QueueEntryState.doubted}" and ${maxUnconfirmedMillis} or ${2 * maxUnconfirmedMillis}
  return now - updatedAt >= maxSilence
end
local function readQueue()
  local now, count, hasSubscriber = micros(), 0, {}
  local reply = {string.format("%.0f", now), 0}
  local isCounted = walk(queueKey, function(member, arrival)
    local inbox, owner = string.match(member, "^([^|]*)|%d+|([^|]*)|")
    if not inbox then return end
    if hasSubscriber[inbox] == nil then hasSubscriber[inbox] = ${subscriberCount("inbox")} > 0 end
    if not hasSubscriber[inbox] then return end
    local sendsHeartbeats = string.sub(inbox, -1) == "${heartbeatSuffix}"
    if sendsHeartbeats and hasEntryExpired(owner, math.floor(arrival / 1000), math.floor(now / 1000)) then return end
    count = count + 1
    if count <= ${maxListedWaiters} or owner == caller then
      reply[#reply + 1] = member
      reply[#reply + 1] = string.format("%.0f", arrival)
    end
  end)
  reply[2] = isCounted and count or -1
  return reply
end
local mayRead, queue = false, false
if channels ~= "" then mayRead, queue = pcall(readQueue) end
return {holders, sums, mayRead and queue, redis.call("GET", reservationKey)}
`)
