/** What differs between the SQLite drivers. Each error has the fields that the real driver gave it. */
import { assert, describe, it } from "@effect/vitest"
import { SqlError, UnknownError } from "effect/sql/SqlError"
import { reasonOf } from "../../../src/backends/sql/reasons.ts"

const classify = (message: string, fields: object = {}) =>
  reasonOf(new SqlError({ reason: new UnknownError({ cause: Object.assign(new Error(message), fields) }) }), "locks")

describe("the errors of SQLite drivers", () => {
  it.each([
    ["node:sqlite", "no such table: locks", { code: "ERR_SQLITE_ERROR", errcode: 1 }],
    ["bun:sqlite", "no such table: locks", { name: "SQLiteError", errno: 1 }],
    ["libSQL", "SQLITE_ERROR: no such table: locks", { code: "SQLITE_ERROR", rawCode: 1 }],
    ["D1", "D1_ERROR: no such table: locks: SQLITE_ERROR", {}]
  ])("%s: a missing table advises migrate", (_, message, fields) => {
    const reason = classify(message, fields)
    assert.strictEqual(reason._tag, "Misconfigured")
    assert.match(reason.detail, /^locks is missing.*effect-lock migrate/)
  })

  it("an extended code of bun:sqlite is not taken for MySQL's error with that number", () => {
    const fields = { name: "SQLiteError", code: "SQLITE_IOERR_DIR_FSYNC", errno: 1290 }
    assert.strictEqual(classify("disk I/O error", fields).detail, "the database failed (SQLITE_10)")
  })

  it("a code's name suffices", () => {
    assert.match(classify("", { code: "SQLITE_BUSY_SNAPSHOT" }).detail, /^another writer has locked/)
  })

  it("a system error with a positive errno is classified by its code", () => {
    assert.match(classify("", { code: "ENOTFOUND", errno: 4 }).detail, /^no connection to the database/)
  })

  it("a closed client is recognized", () => {
    for (const reason of [classify("Cannot use a closed database"), classify("", { code: "CLIENT_CLOSED" })]) {
      assert.match(reason.detail, /^the SqlClient was closed/)
    }
  })
})
