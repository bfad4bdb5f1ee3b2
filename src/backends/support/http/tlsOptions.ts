/**
 * The TLS settings of our own HTTP clients.
 */
import { withoutUndefined } from "../../../internal/common/options/withoutUndefined.ts"
import { requestedCheck } from "../connection/certificateCheck.ts"

/** TLS settings, named as in Node's `tls.connect`. */
export interface TlsOptions {
  readonly ca?: string | Uint8Array | undefined
  readonly cert?: string | Uint8Array | undefined
  readonly key?: string | Uint8Array | undefined
  readonly pfx?: string | Uint8Array | undefined
  readonly passphrase?: string | undefined
  readonly servername?: string | undefined
  readonly rejectUnauthorized?: boolean | undefined
}

/** Whether two sets of TLS settings are equal. */
export const isSame = (a: TlsOptions, b: TlsOptions): boolean =>
  tlsOptionNames.every((name) => String(a[name]) === String(b[name]))

/** Only the settings that are given, and the check that they ask for, so that the others keep their defaults. */
export const givenSettings = (tls: TlsOptions): Record<string, unknown> => ({
  ...requestedCheck(tls),
  ...withoutUndefined(tls)
})

/** Detects a file that is empty during a rotation. With an empty `ca`, Node would trust its default CAs instead. */
export const hasEmptyPem = ({ ca, cert, key }: TlsOptions): boolean => [ca, cert, key].some((pem) => pem?.length === 0)

// -----------------------------------------------------------------------------
// internal
// -----------------------------------------------------------------------------

const tlsOptionNames = ["ca", "cert", "key", "pfx", "passphrase", "servername", "rejectUnauthorized"] as const
