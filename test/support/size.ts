/** The size of a sweep. `test:full` runs long sweeps whole, and the other commands run a sample. */
const isFull = process.env["EFFECT_LOCK_FULL"] !== undefined

export const sized = <A>(size: { readonly whole: A; readonly sample: A }): A => isFull ? size.whole : size.sample

/** All of `items`, or as a sample every `nth`. */
export const everyNth = <A>(nth: number, items: ReadonlyArray<A>): ReadonlyArray<A> =>
  sized({ whole: items, sample: items.filter((_, index) => index % nth === 0) })
