/**
 * The host name in a TLS handshake (SNI). Servers that share an address need it, and `tls.connect` sends none by itself.
 */
import type { ConnectionOptions } from "node:tls"

/** The TLS option that names `host`. It is empty for an IP address, which SNI does not allow. */
export const serverNameOf = (host: string): { readonly servername?: string } => {
  const isIpAddress = /^[\d.]+$|:/.test(host)
  return isIpAddress ? {} : { servername: host.replace(/\.$/, "") }
}

/**
 * Copies `tls`, with `host` as the default `servername`. Getters are copied without being called, because they may read
 * certificate files that change.
 */
export const withServerName = (tls: ConnectionOptions, host: string): ConnectionOptions => {
  const properties = Object.getOwnPropertyDescriptors(tls)
  if (tls.servername === undefined) delete properties.servername
  return Object.defineProperties(serverNameOf(host), properties)
}
