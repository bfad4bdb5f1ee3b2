/**
 * What depends on the package that ships the command. The build of the package for Effect 3 replaces this module.
 */

/** The name under which the user has installed the command. */
export const packageName: string = "effect-lock"

/** Adapts the advice in an error message, such as the version of a driver to install, to that package. */
export const withOwnAdvice = (message: string): string => message
