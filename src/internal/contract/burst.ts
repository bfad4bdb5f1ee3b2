/**
 * How a backend without a send queue says that a request timed out behind a burst of this process.
 */

/** Follows the detail of such a timeout. */
export const behindBurst = "The server answers, but the request stood behind a burst of this process"
