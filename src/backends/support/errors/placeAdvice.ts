/**
 * Words for advice that concerns where the locks are stored. A process that follows such advice alone ends up with locks
 * of its own, and nothing would warn of that.
 */

/** Ends any advice to use another server, bucket, directory, prefix or namespace. */
export const inAllProcesses = "in all processes together"

/** The option that keeps the locks on a server that evicts. */
export const acceptEvictionOption = "acceptEviction: true (in a URL: ?acceptEviction=true)"

/**
 * The advice for a missing table, bucket or container. It may be missing only because this process looks elsewhere, so
 * the `settings` that locate it come before its `creation`.
 */
export const findOrCreate = (
  { creation, kind, settings }: Readonly<Record<"kind" | "settings" | "creation", string>>
): string =>
  `if other processes have the ${kind}, use their ${settings}, because locks in two ${kind}s do not exclude each other. `
  + `Otherwise, ${creation}`
