import { assert, describe, it } from "@effect/vitest"
import {
  classifyTlsFailure,
  markTlsFailure,
  type Reloaded,
  reloadedIn,
  unreadableTls
} from "../../../../src/backends/support/connection/rotatingTls.ts"
import { Misconfigured } from "../../../../src/LockError.ts"

describe("rotating TLS settings", () => {
  const cases: ReadonlyArray<readonly [code: string, Reloaded, isRetryable: boolean]> = [
    ["UNABLE_TO_VERIFY_LEAF_SIGNATURE", ["ca"], true],
    ["UNABLE_TO_VERIFY_LEAF_SIGNATURE", ["cert"], false],
    ["CERT_SIGNATURE_FAILURE", ["ca"], true],
    ["ERR_SSL_TLSV1_ALERT_UNKNOWN_CA", ["cert"], true],
    ["ERR_SSL_TLSV1_ALERT_UNKNOWN_CA", ["ca"], false],
    ["ERR_SSL_TLSV1_ALERT_DECRYPT_ERROR", ["cert"], true],
    ["ERR_OSSL_X509_KEY_VALUES_MISMATCH", [], true],
    ["ERR_TLS_CERT_ALTNAME_INVALID", ["ca", "cert"], false],
    ["ERR_SSL_WRONG_VERSION_NUMBER", ["ca", "cert"], false]
  ]
  it.each(cases)("%s, with getters for %j, is retryable: %s", (code, reloaded, isRetryable) => {
    const failure = markTlsFailure(code, new Misconfigured({ detail: code, outcome: "none" }))
    const { detail, outcome, ...reason } = classifyTlsFailure(failure, reloaded)
    assert.deepStrictEqual([reason.isRetryable, detail, outcome], [isRetryable, code, "none"])
  })

  it("finds own and inherited getters without calling them", () => {
    class Files {
      get ca(): string {
        throw new Error("called")
      }
    }
    assert.deepStrictEqual(reloadedIn(new Files()), ["ca"])
    assert.deepStrictEqual(reloadedIn(Object.defineProperty({ ca: "fixed" }, "pfx", { get: () => "" })), ["cert"])
    for (const tls of [undefined, null, true, { ca: "fixed", cert: "fixed" }]) assert.isEmpty(reloadedIn(tls))
  })

  it("quotes a getter's exception only up to a possible secret", () => {
    assert.strictEqual(
      unreadableTls(new TypeError("wrong secret hunter")).detail,
      "the option tls could not be read: \"TypeError: wrong secret\""
    )
    assert.strictEqual(unreadableTls("hunter").detail, "the option tls could not be read")
  })
})
