/**
 * Explains the system's code for a failed connection, such as ECONNREFUSED.
 */

/** The code, and in brackets what to check. */
export const explained = (code: string): string => {
  const meaning = meanings.find(([codes]) => codes.test(code))?.[1]
  return meaning === undefined ? code : `${code} (${meaning})`
}

/** Whether the code means that the server refuses our certificate, or requires one. */
export const isClientCertificateError = (code: string): boolean => clientCertificateCodes.test(code)

// -----------------------------------------------------------------------------
// internal
// -----------------------------------------------------------------------------

const clientCertificateCodes = /^ERR_SSL_.*_ALERT_(.*CERTIFICATE.*|UNKNOWN_CA|ACCESS_DENIED)$/

const meanings: ReadonlyArray<readonly [codes: RegExp, meaning: string]> = [
  [/^ECONNREFUSED$/, "nothing is listening: is the server up, and is the address right?"],
  [/^ENOTFOUND$/, "no such host: is the address right?"],
  [/^EAI_AGAIN$/, "the DNS lookup failed temporarily"],
  [/^(ECONNRESET|EPIPE|UND_ERR_SOCKET)$/, "the connection broke"],
  [
    /^(ETIMEDOUT|EHOSTUNREACH|ENETUNREACH|UND_ERR_CONNECT_TIMEOUT)$/,
    "no route to the server: is it up, and does the firewall allow it?"
  ],
  [/^(ERR_TLS_CERT_ALTNAME_INVALID|HOSTNAME_MISMATCH)$/, "its certificate does not match this host name"],
  [/^CERT_HAS_EXPIRED$/, "its certificate has expired"],
  [/^CERT_NOT_YET_VALID$/, "its certificate is not valid yet: is the clock of this machine right?"],
  [
    /^(CERT_|UNABLE_TO_|SELF_SIGNED_|DEPTH_ZERO_)/,
    "its certificate is not trusted here: pass the certificate of the authority that signed it"
  ],
  [clientCertificateCodes, "it requires a client certificate from an authority that it trusts"],
  [/^HPE_/, "the reply is not HTTP/1.1: does this port use another protocol?"],
  [/^ERR_OSSL_/, "the client's cert and key must be PEM and belong together, and the key must have no passphrase"],
  [/^HANDSHAKE_SSL_/, "is its certificate trusted here?"],
  [/^(ERR_SSL_|EPROTO$)/, "the TLS handshake failed: does this port use TLS?"]
]
