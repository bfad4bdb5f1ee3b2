/**
 * The size of a sweep over rounds, inputs or servers. `test:full` runs it whole, and the other commands run a sample.
 * A sample is never empty: a test that only `test:full` runs belongs in a `*.full.test.ts`.
 */
const isFull = process.env["EFFECT_LOCK_FULL"] !== undefined

export const sized = <A>(size: { readonly whole: A; readonly sample: A }): A => isFull ? size.whole : size.sample

/** All of `items`, or as a sample every `nth`. */
export const everyNth = <A>(nth: number, items: ReadonlyArray<A>): ReadonlyArray<A> =>
  sized({ whole: items, sample: items.filter((_, index) => index % nth === 0) })
