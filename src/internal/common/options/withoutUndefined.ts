/**
 * An option that is `undefined` counts as omitted.
 */

/** Copies the options that have a value. Spread the copy over defaults, which an `undefined` would otherwise erase. */
export const withoutUndefined = <Options extends object>(options: Options | undefined): Defined<Options> =>
  Object.fromEntries(Object.entries(options ?? {}).filter(([, value]) => value !== undefined)) as Defined<Options>

type Defined<Options> = { [Name in keyof Options]?: Exclude<Options[Name], undefined> }
