/**
 * Keeps `NODE_TLS_REJECT_UNAUTHORIZED=0` from turning off a certificate check that the user has asked for. That
 * variable is often set for another server, and changes only the default of Node's `rejectUnauthorized`.
 */
import type { ConnectionOptions } from "node:tls"

/** Requires the check if `tls` names a CA or a server name. Otherwise the result is empty, and Node's default applies. */
export const requestedCheck = (
  tls: { readonly ca?: unknown; readonly servername?: unknown }
): { readonly rejectUnauthorized?: true } =>
  tls.ca === undefined && tls.servername === undefined ? {} : { rejectUnauthorized: true }

/** Whether a driver's option names a certificate. Programs pass `""`, `null` or `[]` if their own setting is unset. */
export const isNamed = (option: unknown): boolean => Array.isArray(option) ? option.length > 0 : Boolean(option)

/**
 * Requires the check if a driver's `tls` options name a CA, and don't decide it themselves. The result is a view of
 * `tls`, because the user may rotate its certificates. No getter is called before the driver connects.
 */
export const withRequestedCheck = (tls: ConnectionOptions): ConnectionOptions => {
  const ca = Object.getOwnPropertyDescriptor(tls, "ca")
  if (!isNamed(ca?.get ?? ca?.value) || Object.hasOwn(tls, "rejectUnauthorized")) return tls
  const check = { rejectUnauthorized: true }
  const ownerOf = (name: PropertyKey): object => Object.hasOwn(check, name) ? check : tls
  // A frozen `tls` as the target would forbid the additional key.
  return new Proxy(
    {},
    {
      get: (_, name) => Reflect.get(ownerOf(name), name),
      ownKeys: () => [...new Set([...Object.keys(tls), ...Object.keys(check)])],
      getOwnPropertyDescriptor: (_, name) => {
        const property = Object.getOwnPropertyDescriptor(ownerOf(name), name)
        return property && { ...property, configurable: true }
      }
    }
  )
}
