/**
 * Keeps `NODE_TLS_REJECT_UNAUTHORIZED=0` from turning off a certificate check that the user has asked for. That
 * variable is often set for another server, and changes only the default of Node's `rejectUnauthorized`.
 */

/** Requires the check if `tls` names a CA or a server name. Otherwise the result is empty, and Node's default applies. */
export const requestedCheck = (
  tls: { readonly ca?: unknown; readonly servername?: unknown }
): { readonly rejectUnauthorized?: true } =>
  tls.ca === undefined && tls.servername === undefined ? {} : { rejectUnauthorized: true }
