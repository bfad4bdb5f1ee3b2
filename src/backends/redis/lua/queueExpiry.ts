/**
 * The Lua that expires the queue entries of waiters that have stopped confirming them.
 *
 * A subscription shows only that a waiter's process is connected. The process may be frozen, or the waiter may have
 * given up while the server was out of reach. So a waiter also confirms its entry, as a heartbeat
 * (`queueHeartbeat.ts`). The key `…:q:<owner>` stores `c` followed by the time of the last confirmation, in
 * milliseconds. Until a waiter first confirms, its arrival time is used instead.
 *
 * An entry expires in two steps. A script that finds it unconfirmed for `maxUnconfirmedMillis` marks it as doubted,
 * with `d` and the time. A later script removes it after another `maxUnconfirmedMillis`. A jump of the clock or a stall
 * of the server makes all waiters look silent at once, and the second step gives the live ones time to confirm.
 *
 * An entry expires only if the id of its waiter's wake-up channel ends with `heartbeatSuffix`. A stored queue may have
 * entries without it, whose waiters never confirm.
 */
import { type RedisScript, scriptWithUndeclaredKeys } from "../connection/client.ts"
import { extendCounter, lockKeys, maxSkipped } from "./lockScripts.ts"
import { Flag, QueueEntryState } from "./protocol.ts"

/** Appended to a wake-up channel's id to show that its waiters send heartbeats. */
export const heartbeatSuffix = "+"

/** How often a waiter sends the heartbeat that keeps its queue entry alive, in milliseconds. */
export const confirmEvery = 2000

/**
 * How many milliseconds a queue entry may go without a heartbeat before it is marked as doubted. A doubted entry is
 * removed if the same time passes again without a heartbeat.
 */
export const maxUnconfirmedMillis = 2500

/**
 * The ttl of the key that stores a waiter's heartbeat state, in milliseconds. A waiter that has been silent this long
 * is removed at once, without the usual grace period. Otherwise, on a rarely used lock, the key would expire between
 * attempts, the grace period would keep restarting, and the dead waiter would block callers that try only once.
 */
export const confirmationTtl = 30_000

/**
 * The Lua pattern for the value of a queue entry's confirmation key. It captures the `QueueEntryState` and the time in
 * milliseconds.
 */
export const confirmationPattern = `^([${QueueEntryState.confirmed}${QueueEntryState.doubted}])(%d+)$`

/**
 * Lua that checks waiters for missed heartbeats, from the front of the queue to the first live one. A silent waiter is
 * first marked as doubted. If it stays silent, a later run removes it and sets `hasHeadChanged`. The enclosing script
 * must define `now`, in milliseconds, and `caller`, an owner id that is known to be alive.
 */
export const expireQueueEntries = `
  local rank = 0
  for _ = 1, ${maxSkipped} do
    local entry = redis.call("ZRANGE", queueKey, rank, rank, "WITHSCORES")
    local waiter = string.match(entry[1] or "", "^[^|]*%${heartbeatSuffix}|%d+|([^|]*)|")
    if not waiter or waiter == caller then break end
    local confirmationKey = queueKey .. ":" .. waiter
    local state, updatedAt = string.match(redis.call("GET", confirmationKey) or "", "${confirmationPattern}")
    local arrivedAt = math.floor(entry[2] / 1000)
    -- Ignore a confirmation that is older than the entry: it belongs to an earlier entry of the same waiter.
    if not state or (tonumber(updatedAt) < arrivedAt and arrivedAt <= now) then state, updatedAt = nil, arrivedAt end
    -- \`silence\` is negative if the server's clock was set back.
    local silence = now - tonumber(updatedAt)
    if state ~= "${QueueEntryState.doubted}" and math.abs(silence) < ${maxUnconfirmedMillis} then break end
    ${extendCounter}
    local isLongSilent = not state and silence >= ${confirmationTtl}
    if (state == "${QueueEntryState.doubted}" and silence >= ${maxUnconfirmedMillis}) or isLongSilent then
      redis.call("ZREM", queueKey, entry[1])
      redis.call("DEL", confirmationKey)
      hasHeadChanged = true
    else
      if state ~= "${QueueEntryState.doubted}" or silence < 0 then
        redis.call("SET", confirmationKey, string.format("${QueueEntryState.doubted}%.0f", now), "PX", "${confirmationTtl}")
      end
      rank = rank + 1
    end
  end`

/**
 * Records a heartbeat for the caller's queue entry. `previousArrival` is the arrival time from a previous reply, or
 * empty. A waiter that lost its entry and was queued again gets that time back, and with it its position. The script
 * never adds a waiter to the queue, so a delayed copy of the request leaves no stale entry.
 *
 * Replies `{arrival, hasHeadChanged}`. `arrival` is empty if the waiter is not queued.
 */
export const confirmQueueEntry: RedisScript = scriptWithUndeclaredKeys(`${lockKeys}
local caller, member, previousArrival = ARGV[1], ARGV[2], tonumber(ARGV[3])
local time = redis.call("TIME")
local now = time[1] * 1000 + math.floor(time[2] / 1000)
local hasHeadChanged = false
${extendCounter}
-- Adding 0 reads the member's score. ZSCORE is not in the documented ACL rule.
local arrival = tonumber(redis.call("ZADD", queueKey, "XX", "INCR", "0", member) or "")
if not arrival then return {"", ${Flag.no}} end
redis.call("SET", queueKey .. ":" .. caller, string.format("${QueueEntryState.confirmed}%.0f", now), "PX", "${confirmationTtl}")
if previousArrival and previousArrival < arrival then
  redis.call("ZADD", queueKey, string.format("%.0f", previousArrival), member)
  arrival, hasHeadChanged = previousArrival, true
end
${expireQueueEntries}
return {string.format("%.0f", arrival), hasHeadChanged and ${Flag.yes} or ${Flag.no}}
`)
