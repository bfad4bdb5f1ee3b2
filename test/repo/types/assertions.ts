/** Assertions that only the compiler checks. */

// Neither `any` nor a wider or narrower type is equal.
type Equal<A, B> = (<T>() => T extends A ? 1 : 2) extends (<T>() => T extends B ? 1 : 2) ? true : false

export declare const compiles: (value: unknown) => void

/** Compiles only if the value's type is exactly `Expected`. */
export declare const exactly: <Expected>() => <Actual>(
  value: Actual,
  ...differs: Equal<Actual, Expected> extends true ? [] : [expected: Expected, actual: Actual]
) => void
