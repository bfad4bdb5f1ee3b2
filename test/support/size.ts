/**
 * How much a sweep does. `npm test` runs samples of the long ones, `npm run test:full` all of them, whole.
 */
const isFull = process.env["EFFECT_LOCK_FULL"] !== undefined

export const sized = <A>(size: { readonly whole: A; readonly sample: A }): A => isFull ? size.whole : size.sample

/** All of `items`, or as a sample every `nth`. */
export const everyNth = <A>(nth: number, items: ReadonlyArray<A>): ReadonlyArray<A> =>
  sized({ whole: items, sample: items.filter((_, index) => index % nth === 0) })
