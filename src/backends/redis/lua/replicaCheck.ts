/**
 * Keeps a script from passing a replica's data off as the truth.
 *
 * A replica runs a script until its first write. But its data may be old, or empty before its first synchronisation. So
 * a script that replies "held" or "not held" without having written must first check that it runs on a master.
 */

/**
 * Lua that ends the script with the error READONLY on a replica. That error also makes our own client reconnect.
 *
 * It sets the lock's record, the script's first key, on a condition that is false. That needs no further key or ACL
 * right, and adds nothing to the append-only file or the replication stream. If a server lets the record expire in the
 * middle of a script, the record returns for one millisecond.
 *
 * On a replica in a Cluster, Valkey 9 refuses the write as one of a "non local key" instead. A master that does not
 * serve the key has already refused the read.
 *
 * Other errors are ignored, because they come from a master, whose data counts. For example, a replica that was just
 * promoted answers NOREPLICAS. Redis tests for READONLY first (`scriptVerifyWriteCommandAllow` in its `script.c`).
 */
export const failOnReplica: string = `
do
  local stored = redis.call("GET", KEYS[1])
  local answer = redis.pcall("SET", KEYS[1], stored or "", "PX", "1", stored and "NX" or "XX")
  local refusal = type(answer) == "table" and answer.err or ""
  if string.find(refusal, "READONLY ", 1, true) or string.find(refusal, "non local key", 1, true) then
    return redis.error_reply("READONLY You can't write against a read only replica.")
  end
end`
