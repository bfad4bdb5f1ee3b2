/**
 * Checks the TLS certificates of Redis Cluster nodes, which may be announced by name or by IP address.
 */
import type { ClusterOptions } from "ioredis"
import { lookup } from "node:dns"
import { isIP } from "node:net"
import { checkServerIdentity, type ConnectionOptions } from "node:tls"
import type { Address } from "./parse.ts"

/**
 * A node's certificate must match its name. If the node is announced by IP address, the certificate may match that
 * address or any host in the URL.
 */
export const identityOf = ({ hosts }: Address): Required<Pick<ConnectionOptions, "checkServerIdentity">> => ({
  checkServerIdentity: (name, certificate) => {
    const error = checkServerIdentity(name, certificate)
    const isHost = isIP(name) > 0 && hosts.some(({ host }) => checkServerIdentity(host, certificate) === undefined)
    return isHost ? undefined : error
  }
})

/**
 * Keeps host names unresolved. By default ioredis resolves them itself, and TLS then accepts a certificate for whatever
 * address was found. With the user's own authority names are resolved as usual: it signs no certificates for strangers,
 * and its certificates may contain addresses only.
 */
export const lookupWith = (isOwnAuthority: boolean): NonNullable<ClusterOptions["dnsLookup"]> => (host, callback) =>
  isOwnAuthority
    ? lookup(host, (error, address) => callback(null, error === null ? address : host))
    : callback(null, host)
