/**
 * What depends on the package that ships this code. The build of the package for Effect 3 replaces this module.
 */

/** The name under which the user has installed this code. */
export const packageName: string = "effect-lock"

/**
 * Returns an error message unchanged, because its advice was written for this package. The package for Effect 3
 * rewrites that advice, for example to recommend ioredis 5.
 */
export const withOwnAdvice = (message: string): string => message
