/**
 * The advice in the messages of timeout errors.
 */

/** Precedes the other advice. After a blocked event loop, timers fire before a healthy server's reply is read. */
export const blockedProcess = "This can also happen if this process's event loop was blocked"

/**
 * Follows the advice to raise the timeout. The command has no flag for it, and a backend no option of that name. The
 * option `defaults` overrides the URL, and a call's own, shorter ttl lowers the timeout of both.
 */
export const whereToSetTimeout = "in the option defaults or, unless that sets it or the ttl, in the URL "
  + "(?operationTimeout=20s&ttl=1m). It is limited to a third of the ttl, so raise the ttl there too, and in any "
  + "call or command that has its own"

/** The advice for an operation that has used up its whole `operationTimeout`. */
export const raiseTimeout = `If the server is only slow, raise the operationTimeout ${whereToSetTimeout}`

/** The advice on backends that limit each request to a third of `operationTimeout`, to leave time for a retry. */
export const raiseTimeoutOfThirds =
  `Each request gets a third of the operationTimeout. If the server is only slow, raise that option ${whereToSetTimeout}`

/** The advice when the backend with this name has not answered. On MySQL, a statement waits silently for a table lock. */
export const timeoutAdviceOf = (backend: string): string =>
  backend === "mysql"
    ? `Look for a table lock, such as that of mysqldump without --single-transaction. ${blockedProcess}. ${raiseTimeout}`
    : `${blockedProcess}. ${raiseTimeout}`
