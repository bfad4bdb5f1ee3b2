/**
 * Keeps a script from passing a replica's data off as the truth.
 *
 * A replica runs a script until its first write. But its data may be old, or empty before its first synchronisation. So
 * a script that replies "held" or "not held" without having written must first check that it runs on a master.
 */

/**
 * Lua that ends the script with the error READONLY on a replica. That error also makes our own client reconnect.
 *
 * It deletes a key that never exists, in the hash slot of the script's first key. That needs no further ACL right, and
 * adds nothing to the append-only file or the replication stream.
 *
 * Other errors are ignored, because they come from a master, whose data counts. For example, a replica that was just
 * promoted answers NOREPLICAS. Redis tests for READONLY first (`scriptVerifyWriteCommandAllow` in its `script.c`).
 */
export const failOnReplica: string = `
do
  local deleted = redis.pcall("DEL", KEYS[1] .. ":none")
  if type(deleted) == "table" and string.find(deleted.err, "READONLY ", 1, true) then
    return redis.error_reply("READONLY You can't write against a read only replica.")
  end
end`
