/**
 * Finds what a client's TLS options ask for, and the driver would not do. These functions take the options as the driver
 * has parsed them, which unites the URL's and the user's, in any spelling. Driver 5 replaces a file's option with `ca`
 * or `cert`.
 */
import type { MongoOptions } from "mongodb"
import { isNamed } from "../../../support/connection/certificateCheck.ts"

/** An option that names a certificate although TLS is neither on nor off. The driver would then send plain text. */
export const unusedCertificate = (parsed: MongoOptions): string | undefined =>
  parsed.tls === undefined ? [...trusted, ...presented].find((name) => isNamed(parsed[name])) : undefined

/** Whether the options ask for a certificate check that `NODE_TLS_REJECT_UNAUTHORIZED=0` could turn off. */
export const hasUnenforcedCheck = (parsed: MongoOptions): boolean => {
  if (parsed.tls !== true || parsed.rejectUnauthorized !== undefined) return false
  // This is the only trace of `tlsAllowInvalidHostnames=false`.
  const asksForName = Object.hasOwn(parsed, "checkServerIdentity") && parsed.checkServerIdentity === undefined
  return asksForName || isNamed(parsed.servername) || trusted.some((name) => isNamed(parsed[name]))
}

// -----------------------------------------------------------------------------
// internal
// -----------------------------------------------------------------------------

const trusted = ["tlsCAFile", "tlsCRLFile", "ca", "crl"] as const

const presented = ["tlsCertificateKeyFile", "cert", "pfx"] as const
