/**
 * What depends on the package that ships the command. The build of the package for Effect 3 replaces this module.
 */

/** The name under which the user has installed the command. */
export const packageName: string = "effect-lock"

/** Adapts an error's advice, such as the version of a driver to install, to the package that ships the command. */
export const withOwnAdvice = (message: string): string => message
