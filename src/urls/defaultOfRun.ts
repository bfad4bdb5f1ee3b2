/**
 * Without a URL, `effect-lock run` locks in a local directory, and passes that on as `EFFECT_LOCK_URL`. An env file
 * does not override a variable, so the wrapped program's own locks can silently move from its server to that directory.
 */

/** The start of the command line's default URL. The user id follows. */
export const defaultUrlPrefix: string = "file:///tmp/effect-lock-"

/** `run` copies its URL into this variable if nobody chose that URL. */
export const defaultUrlMarker: string = "EFFECT_LOCK_DEFAULT_URL"

/** Whether `url`, apart from its options, is the default that an enclosing `effect-lock run` has passed on. */
export const isInheritedDefault = (url: string): boolean =>
  // Check the prefix first, because Deno needs a permission to read a variable.
  url.startsWith(defaultUrlPrefix) && url.split("?")[0] === globalThis.process?.env[defaultUrlMarker]

export const inheritedDefaultWarning: string = "these locks do not exclude other machines: effect-lock run was started "
  + "without a URL, so it set EFFECT_LOCK_URL to its default directory in /tmp, and an env file does not override "
  + "that. Set EFFECT_LOCK_URL or --url for effect-lock run"
