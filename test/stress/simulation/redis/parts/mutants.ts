/**
 * Mutants of the scripts of parts, each with the history that detects it.
 */
import * as PartScripts from "../../../../../src/backends/redis/lua/partScripts.ts"
import * as QueueExpiry from "../../../../../src/backends/redis/lua/queueExpiry.ts"
import { changedScripts, textsOf } from "../../../../support/redisModel/changedScripts.ts"
import type { ScriptTexts } from "../../../../support/redisModel/testbed.ts"
import type { redisMixes } from "../mixes.ts"

/** One change, in every script of parts that has the place. */
export interface PartMutant {
  readonly name: string
  readonly changes: ReadonlyArray<readonly [find: string, replace: string]>
  /** A history of three processes in two rounds. */
  readonly shownBy: readonly [mix: keyof typeof redisMixes, seed: number]
}

const heard = `redis.call("PUBSUB", "NUMSUB", channels .. inbox)[2] > 0`
const claim = `putPart(owner, fence, own.since, "h", metadata, math.max(ttl, redis.call("PTTL", own.key)))`
const reserve = `reserve(channels .. inbox, owner, ttl, metadata, permits ~= nil)`
const serveCaller = `admitWaiters(mayAcquire and owner, grantToCaller)`

export const mutants: ReadonlyArray<PartMutant> = [
  {
    name: "a whole lock that was kept for a waiter is not reduced to its part",
    changes: [[
      `  fence, lock.wholeHolder = own.fence, nil`,
      `  if lock.wholeHolder then
    write(recordKey, owner, own.fence, own.since, "h", metadata, ttl)
    return {1, own.fence, 1, 0}
  end
  fence = own.fence`
    ]],
    shownBy: ["redis/healthy", 4]
  },
  {
    name: "a part does not see the holder of all of the lock",
    changes: [[`if lock.wholeHolder then return false end`, ``]],
    shownBy: ["redis/healthy", 4]
  },
  {
    name: "each part counts as one permit",
    changes: [
      [`if lock.usedPermits + permits > holderLimit`, `if lock.usedPermits + 1 > holderLimit`],
      [`return lock.usedPermits + permits <=`, `return lock.usedPermits + 1 <=`]
    ],
    shownBy: ["redis/healthy", 0]
  },
  {
    name: "only the asker's limit counts",
    changes: [[`if lock.usedPermits + permits > holderLimit then return false end`, ``]],
    shownBy: ["redis/healthy", 2]
  },
  {
    name: "only the holders' limits count",
    changes: [[`return lock.usedPermits + permits <= limit`, `return true`]],
    shownBy: ["redis/healthy", 2]
  },
  {
    name: "a replay takes its permits again",
    changes: [[
      `member) == 1 then addPermits(fieldsOf(member)) end`,
      `member) >= 0 then addPermits(fieldsOf(member)) end`
    ]],
    shownBy: ["redis/healthy", 0]
  },
  {
    name: "a replay does not set the ttl again",
    changes: [[claim, claim.replace("math.max(ttl, ", `math.max(claimed == 1 and ttl or 1, `)]],
    shownBy: ["redis/network", 4]
  },
  {
    name: "a second release frees its permits again",
    changes: [[
      `local wasHeld = false`,
      `local wasHeld = false
if lock.setId and not own and grant ~= "" then
  addPermits(-1, (next(lock.permitsByLimit)))
  saveRecord()
end`
    ]],
    shownBy: ["redis/network", 0]
  },
  {
    name: "a part that has ended is never freed",
    changes: [[`if tonumber(earliest[2]) >= now then return true end`, `do return true end`]],
    shownBy: ["redis/rates", 4]
  },
  {
    name: "a renewal does not lengthen the record",
    changes: [[`redis.call("PEXPIRE", recordKey, digits(ttl + 1))`, ``]],
    shownBy: ["redis/healthy", 0]
  },
  {
    name: "the record lives as long as the shortest part",
    changes: [[`setKey, "-1", "-1", "WITHSCORES"`, `setKey, "0", "0", "WITHSCORES"`]],
    shownBy: ["redis/healthy", 0]
  },
  {
    name: "a renewal does not move the end of its part",
    changes: [[`redis.call("ZADD", setKey, digits(now + ttl), memberOf(owner, own.metadata))`, ``]],
    shownBy: ["redis/healthy", 0]
  },
  {
    name: "a released owner id gets a grant",
    changes: [[`not own and redis.call("EXISTS", tombstoneKey) == 0`, `not own`]],
    shownBy: ["redis/network", 4]
  },
  {
    name: "tokens are minted from the clock alone",
    changes: [[`if counter and tonumber(counter) >= fence then fence = tonumber(counter) + 1 end`, ``]],
    shownBy: ["redis/healthy", 7]
  },
  {
    name: "the parts of an earlier record count",
    changes: [[`lock.setId = lock.setId or fence`, `lock.setId = lock.setId or "0"`]],
    shownBy: ["redis/rates", 0]
  },
  {
    name: "a part that drains is renewed",
    changes: [[` or own.state == "d" or `, ` or `]],
    shownBy: ["redis/processes", 5]
  },
  {
    name: "a caller that leaves the queue causes no grant to the next waiter",
    changes: [[
      `admitWaiters()\nif hasMoreWaiters then\n`,
      `if wasHeld then admitWaiters() end\nif hasMoreWaiters then\n`
    ]],
    shownBy: ["redis/healthy", 4]
  },
  {
    name: "a new caller takes free permits before the waiters",
    changes: [[`not fence and not lock.firstWaiter and fits`, `not fence and fits`]],
    shownBy: ["redis/healthy", 0]
  },
  {
    name: "a caller that needs little passes one that needs much",
    changes: [[
      `    if not lock.firstWaiter then return end\n`,
      `    if not lock.firstWaiter then return end
    local wanted, holderLimit = string.match(lock.firstWaiter, "^[^|]*|%d+|[^|]*|(%d+) of (%d+) ")
    if not fits(tonumber(wanted or 1), tonumber(holderLimit or 1)) then
      lock.firstWaiter = redis.call("ZRANGE", queueKey, "1", "1")[1] or lock.firstWaiter
    end
`
    ]],
    shownBy: ["redis/healthy", 2]
  },
  {
    name: "a release serves only the first waiter",
    changes: [[reserve, `${reserve}\n      return`]],
    shownBy: ["redis/healthy", 7]
  },
  {
    name: "the claim that makes a part of all of the lock causes no grant to the next waiter",
    changes: [[serveCaller, `if not (own and own.key == recordKey) then ${serveCaller} end`]],
    shownBy: ["redis/healthy", 5]
  },
  {
    name: "an attempt serves no waiter behind its caller",
    changes: [[`      grantToCaller()\n`, `      grantToCaller()\n      return\n`]],
    shownBy: ["redis/rates", 25]
  },
  {
    name: "the window is half of what released versions trust",
    changes: [[`math.min(tonumber(ttl), 2000)`, `math.min(tonumber(ttl), 1000)`]],
    shownBy: ["redis/healthy", 2]
  },
  {
    name: "the record has the token of the first part, not the last",
    changes: [[`"%shared", lock.lastToken, lock.setId`, `"%shared", lock.setId, lock.setId`]],
    shownBy: ["redis/healthy", 0]
  },
  {
    name: "a grant is written only if its message had a subscriber",
    changes: [
      [heard, `true`],
      [`  wake(channel, `, `  local _ = (`],
      [
        `  if isPart then\n`,
        `  local message = owner .. "|" .. fence .. (isPart and "p|" or "|") .. recordKey
  if redis.call("PUBLISH", channel, message) == 0 then return end
  if isPart then
`
      ]
    ],
    shownBy: ["redis/inboxes", 0]
  },
  {
    name: "every waiting caller is believed to listen",
    changes: [[heard, `true`]],
    shownBy: ["redis/inboxes", 0]
  },
  {
    name: "all of the lock comes with one token only",
    changes: [[`issueToken(isPart and 0 or 63)`, `issueToken(0)`]],
    shownBy: ["redis/healthy", 22]
  },
  {
    name: "a part that is declined stays",
    changes: [[` or grant == own.fence .. own.state`, ``]],
    shownBy: ["redis/rates", 72]
  },
  {
    name: "no place lapses",
    changes: [[`if not waiter or waiter == caller then break end`, `do break end`]],
    shownBy: ["redis/healthy", 9]
  },
  {
    name: "silent places lapse one after the other",
    changes: [[`rank = rank + 1`, `break`]],
    shownBy: ["redis/healthy", 19]
  },
  {
    name: "a confirmation is not written",
    changes: [[`redis.call("SET", queueKey .. ":" .. caller,`, `string.format("%s", queueKey .. ":" .. caller,`]],
    shownBy: ["redis/healthy", 9]
  },
  {
    name: "a place lapses in one step",
    changes: [[`if (state == "d" and silence >= 2500) or`, `if silence >= 2500 or`]],
    shownBy: ["redis/healthy", 9]
  },
  {
    name: "the places of released versions lapse",
    changes: [[`"^[^|]*%+|%d+|`, `"^[^|]*|%d+|`]],
    shownBy: ["redis/healthy", 149]
  },
  {
    name: "a late confirmation creates a queue entry",
    changes: [[`if not arrival then return`, `if not arrival then redis.call("ZADD", queueKey, "1", member) return`]],
    shownBy: ["redis/network", 129]
  }
]

/** The texts with the changes. */
export const changed = ({ changes }: PartMutant): ScriptTexts =>
  changes.reduce(
    (texts, [find, replace]) => changedScripts(texts, { find, replace }),
    textsOf({ ...PartScripts, ...QueueExpiry })
  )
