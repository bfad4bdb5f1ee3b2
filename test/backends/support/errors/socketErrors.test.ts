/** The backends agree on which codes come from TLS. */
import { assert, it } from "@effect/vitest"
import { ConnectionError, SqlError } from "effect/sql/SqlError"
import * as Requests from "../../../../src/backends/records/clients/requests.ts"
import * as Redis from "../../../../src/backends/redis/errors.ts"
import * as Sql from "../../../../src/backends/sql/reasons.ts"
import { isFailedHandshake } from "../../../../src/backends/support/errors/socketErrors.ts"

it.each([
  "CERT_REVOKED",
  "CRL_HAS_EXPIRED",
  "ERROR_IN_CERT_NOT_AFTER_FIELD",
  "ERR_SSL_TLSV13_ALERT_CERTIFICATE_REQUIRED",
  "HOSTNAME_MISMATCH",
  "INVALID_CA",
  "INVALID_PURPOSE",
  "PATH_LENGTH_EXCEEDED"
])("%s is about a certificate", (code) => {
  const cause = Object.assign(new Error("no connection"), { code })
  const ofSql = Sql.reasonOf(new SqlError({ reason: new ConnectionError({ cause }) }), "locks")
  const ofRedis = Redis.reasonOf(cause, "redis-1:6379")
  for (const { detail } of [ofSql, ofRedis, Requests.unreachable(cause)]) assert.include(detail, "certificate")
  assert.deepStrictEqual([ofSql._tag, ofRedis._tag], ["Misconfigured", "Misconfigured"])
  assert.isTrue(isFailedHandshake(code))
})

it("a damaged TLS record does not prove that no request was read", () => {
  assert.isFalse(isFailedHandshake("ERR_SSL_DECRYPTION_FAILED_OR_BAD_RECORD_MAC"))
})
